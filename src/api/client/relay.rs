//! Passes requests of a local browser on to the cluster, with this client's credentials and trust.

use bytes::Bytes;
use http::Response;
use http_body_util::BodyExt as _;
use http_body_util::combinators::BoxBody;

use super::call::{self, Request, StreamRequest};
use super::{Addresses, Api, ClientError};

/// A request whose response is passed on as it is.
#[derive(Debug)]
pub struct RelayedRequest<'a> {
    /// With its query.
    pub path: &'a str,
    /// JSON for a `POST`. Without it, the request is a `GET`.
    pub body: Option<Bytes>,
    /// The event after which a stream continues. Empty at first.
    pub last_event_id: &'a str,
}

impl Api {
    /// Sends a request once, and returns the response whatever its status is. The body may be an endless stream.
    ///
    /// # Errors
    /// No node answers.
    pub async fn relay(
        &self,
        relayed: RelayedRequest<'_>,
    ) -> Result<Response<BoxBody<Bytes, hyper::Error>>, ClientError> {
        let RelayedRequest { path, body, last_event_id } = relayed;
        let request = Request {
            method: if body.is_some() { "POST" } else { "GET" },
            is_read: body.is_none(),
            body: body.map(|json| ("application/json", json)),
            stream: Some(StreamRequest { accept: "*/*", last_event_id }),
            ..Request::get(path)
        };
        let mut sender = self.transport.connect(&self.timings).await?;
        let sent = sender.send_request(call::encode(&self.transport, &request)?);
        let response = sent.await.map_err(|source| call::cut(&self.transport, source))?;
        self.transport.addresses().into_iter().for_each(Addresses::answered);
        // The sender holds the connection open.
        let held = move |frame| {
            let _held = &sender;
            frame
        };
        Ok(response.map(|body| body.map_frame(held).boxed()))
    }
}
