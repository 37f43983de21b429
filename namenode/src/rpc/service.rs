//! Implements a gRPC service in a way that compiles quickly.

/// Replaces `#[tonic::async_trait]` on the `impl` of a service. Associated types come first.
///
/// That attribute adds lifetime bounds to each method. The compiler caches no proof under such bounds, so every method
/// would prove again that the namenode's whole state is `Sync`. Here, each body is in a method without bounds.
macro_rules! service {
    (impl $service:ident for $api:ident {
        $(type $associated:ident = $stream:ty;)*
        $(async fn $method:ident(&$this:ident, $request:ident: $input:ty $(,)?) -> $output:ty $body:block)*
    }) => {
        impl $api {
            $(fn $method(&$this, $request: $input) -> futures::future::BoxFuture<'_, $output> {
                Box::pin(async move {
                    let response: $output = $body;
                    response
                })
            })*
        }

        impl $service for $api {
            $(type $associated = $stream;)*

            $(fn $method<'api, 'call>(&'api self, request: $input) -> futures::future::BoxFuture<'call, $output>
            where
                'api: 'call,
                Self: 'call,
            {
                // An inherent method takes precedence over the trait's.
                Self::$method(self, request)
            })*
        }
    };
}

pub(super) use service;
