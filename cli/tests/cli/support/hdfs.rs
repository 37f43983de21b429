//! A scripted fake HDFS namenode, for testing HDFS features that a Doldam cluster cannot imitate. All its files are
//! empty.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use doldam_hadoop::exception::Exception;
use doldam_hadoop::rpc::{Call, Decoder, Event, put_exception, put_fatal, put_success};
use doldam_runtime::tasks::spawn_detached;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;

/// The response to a call.
pub(crate) enum Response {
    /// The call succeeds with this encoded message.
    Success(Vec<u8>),
    /// The call fails with this exception.
    Error(Exception),
    /// The whole connection fails with this exception.
    Fatal(Exception),
}

type Script = Arc<dyn Fn(&str, Bytes) -> Response + Send + Sync>;

/// A fake HDFS namenode whose responses come from a closure. It stops when dropped.
pub(crate) struct ScriptedNamenode {
    /// The `HOST:PORT` at which the namenode listens.
    pub(crate) address: String,
    _runtime: Runtime,
}

impl ScriptedNamenode {
    /// Starts a namenode that passes the method name and request of each call to `script`.
    pub(crate) fn start(script: impl Fn(&str, Bytes) -> Response + Send + Sync + 'static) -> Self {
        let (runtime, script): (_, Script) = (Runtime::new().unwrap(), Arc::new(script));
        let address = runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap().to_string();
            drop(spawn_detached("namenode", async move {
                while let Ok((stream, _)) = listener.accept().await {
                    drop(spawn_detached("connection", serve(stream, Arc::clone(&script))));
                }
            }));
            address
        });
        Self { address, _runtime: runtime }
    }
}

async fn serve(mut stream: TcpStream, script: Script) {
    let (mut decoder, mut input) = (Decoder::default(), BytesMut::new());
    while let Ok(1..) = stream.read_buf(&mut input).await {
        let mut output = BytesMut::new();
        while let Some(event) = decoder.next(&mut input).unwrap() {
            let Event::Call(Call { id, method, body, .. }) = event else { continue };
            match script(&method, body) {
                Response::Success(body) => put_success(&id, &body, &mut output),
                Response::Error(exception) => put_exception(&id, exception, &mut output),
                Response::Fatal(exception) => put_fatal(exception, &mut output),
            }
        }
        if stream.write_all(&output).await.is_err() {
            return;
        }
    }
}
