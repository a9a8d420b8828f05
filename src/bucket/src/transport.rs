//! Sends the requests of `object_store` over HTTP/1.1. It follows no redirection, and bounds each reply.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http_body_util::{BodyExt, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{Client, connect};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use ministry_types::tiers::SEGMENT_BYTES;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService,
};
use rustls::{ClientConfig, RootCertStore};
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A slow reply goes on for as long as bytes arrive.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// Shorter than the limit of the caller, so that it learns the cause.
const PUT_TIMEOUT: Duration = Duration::from_mins(4);
/// Shorter than the time after which servers close an idle connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
const REPLY_BYTES_MAX: usize = 2 * SEGMENT_BYTES as usize;
const CODE_BYTES_MAX: usize = 40;

/// The connections to one server.
#[derive(Debug, Clone)]
pub(crate) struct Transport(Client<HttpsConnector<connect::HttpConnector>, HttpRequestBody>);

impl Transport {
    /// With TLS, it trusts the authorities of this machine.
    pub fn new(uses_tls: bool) -> Result<Transport, String> {
        #[expect(deprecated, reason = "the connections of the cluster use ring too")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = HttpsConnectorBuilder::new();
        let builder = if uses_tls {
            let lacks = |_| "this machine trusts no authority: install ca-certificates".to_owned();
            builder.with_provider_and_native_roots(provider).map_err(lacks)?.https_only()
        } else {
            // A machine without any authority can use such a server too.
            let config =
                ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
            let config = config.map_err(|error| error.to_string())?;
            let config =
                config.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
            builder.with_tls_config(config).https_or_http()
        };
        let mut tcp = connect::HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let mut client = Client::builder(TokioExecutor::new());
        client.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT);
        Ok(Transport(client.build(builder.enable_http1().wrap_connector(tcp))))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    /// The body of a refusal becomes its code, because the rest can repeat the id of the key.
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // Each of our requests can be repeated.
        let failed =
            |why: Box<dyn Error + Send + Sync>| HttpError::new_boxed(HttpErrorKind::Request, why);
        let late = |_| failed("it does not answer".into());
        let limit = if request.method() == http::Method::PUT { PUT_TIMEOUT } else { SILENCE_MAX };
        let reply = timeout(limit, self.0.request(request)).await.map_err(late)?;
        let (head, stream) = reply.map_err(|error| failed(error.into()))?.into_parts();
        let (mut stream, mut body) = (Limited::new(stream, REPLY_BYTES_MAX), Vec::new());
        while let Some(frame) = timeout(SILENCE_MAX, stream.frame()).await.map_err(late)? {
            body.extend_from_slice(&frame.map_err(failed)?.into_data().unwrap_or_default());
        }
        let body = if head.status.is_success() { body } else { code_of(&body).into_bytes() };
        Ok(http::Response::from_parts(head, body.into()))
    }
}

/// Returns the code in the body of a refusal, such as `NoSuchKey`.
fn code_of(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>"));
    let is_word = |code: &&str| {
        code.len() <= CODE_BYTES_MAX && code.bytes().all(|byte| byte.is_ascii_alphanumeric())
    };
    code.map(|(code, _)| code).filter(is_word).unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_code_of_a_refusal_is_kept() {
        let refusal = b"<Error><Code>InvalidAccessKeyId</Code><AWSAccessKeyId>hidden</AWSAccessKeyId></Error>";
        let bodies: [&[u8]; 3] = [refusal, b"<Code>key \x1b[0m hidden</Code>", b"hidden"];
        assert_eq!(bodies.map(code_of), ["InvalidAccessKeyId", "", ""]);
    }
}
