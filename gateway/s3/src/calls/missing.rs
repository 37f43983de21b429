//! Describes the features that Doldam lacks as Amazon S3 describes them in a bucket that does not use them.
//!
//! Clients read these configurations to show or compare a bucket. They misread `NotImplemented`, or fail on it.

use axum::http::{HeaderValue, header};
use axum::response::Response;
use serde_json::json;

use super::{Call, Reply};
use crate::error::{Code, not_implemented};
use crate::operation::Operation;
use crate::xml::Document;

impl Call<'_> {
    /// Shows public reads as a policy, because clients take a bucket without one for private.
    pub(super) async fn get_policy(&self, operation: Operation) -> Reply {
        self.stat_bucket(&self.name).await?;
        let is_public = self.is_public().await?;
        if operation == Operation::GetBucketPolicyStatus {
            return Ok(with_field("PolicyStatus", "IsPublic", &is_public.to_string()));
        }
        if !is_public {
            return Err(Code::NoSuchBucketPolicy.because("the bucket has no policy"));
        }
        let allow = |actions: &[&str], keys: &str| {
            let resource = format!("arn:aws:s3:::{}{keys}", self.bucket);
            json!({"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": actions, "Resource": [resource]})
        };
        let statements =
            [allow(&["s3:GetBucketLocation", "s3:ListBucket"], ""), allow(&["s3:GetObject"], "/*")];
        let policy = json!({"Version": "2012-10-17", "Statement": statements});
        let mut response = Response::new(policy.to_string().into());
        response
            .headers_mut()
            .insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        Ok(response)
    }

    pub(super) async fn get_missing(&self, operation: Operation) -> Reply {
        self.stat_bucket(&self.name).await?;
        let absent = |code: Code| Err(code.because("the bucket has no such configuration"));
        let empty = |root| Ok(Document::new(root).into_response());
        // Without an ID, these operations list all configurations of their kind.
        let list = |root| {
            if self.query.has("id") {
                return absent(Code::NoSuchConfiguration);
            }
            Ok(with_field(root, "IsTruncated", "false"))
        };
        match operation {
            Operation::GetPublicAccessBlock => absent(Code::NoSuchPublicAccessBlockConfiguration),
            Operation::GetBucketOwnershipControls => absent(Code::OwnershipControlsNotFoundError),
            Operation::GetBucketReplication => absent(Code::ReplicationConfigurationNotFoundError),
            Operation::GetBucketWebsite => absent(Code::NoSuchWebsiteConfiguration),
            Operation::GetBucketLogging => empty("BucketLoggingStatus"),
            Operation::GetBucketNotification => empty("NotificationConfiguration"),
            Operation::GetBucketAccelerate => empty("AccelerateConfiguration"),
            Operation::GetBucketRequestPayment => {
                Ok(with_field("RequestPaymentConfiguration", "Payer", "BucketOwner"))
            }
            Operation::GetBucketAbac => Ok(with_field("AbacStatus", "Status", "Disabled")),
            Operation::GetBucketAnalytics => list("ListBucketAnalyticsConfigurationResult"),
            Operation::GetBucketInventory => list("ListInventoryConfigurationsResult"),
            Operation::GetBucketMetrics => list("ListMetricsConfigurationsResult"),
            Operation::GetBucketIntelligentTiering => {
                list("ListBucketIntelligentTieringConfigurationsOutput")
            }
            _ => Err(not_implemented(operation.name())),
        }
    }
}

fn with_field(root: &'static str, name: &str, value: &str) -> Response {
    let mut document = Document::new(root);
    document.field(name, value);
    document.into_response()
}
