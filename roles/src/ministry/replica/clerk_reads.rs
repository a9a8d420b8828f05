//! Queries that clients send to this node as a clerk.

use std::sync::Arc;

use ministry_types::ClientId;
use ministry_wire::minister::{ClerkRefusal, QueryReply, QueryRequest};

use super::Replica;

impl Replica {
    /// Answers a query as the minister would. Cancel safe.
    pub async fn query_as_clerk(
        &self,
        request: QueryRequest,
        client: ClientId,
    ) -> Result<QueryReply, ClerkRefusal> {
        let reply = self.clerk.query(&self.member, request, client).await;
        let counter = match reply {
            Ok(_) => metrics::counter!("ministry_clerk_queries_total", "result" => "answered"),
            Err(_) => metrics::counter!("ministry_clerk_queries_total", "result" => "refused"),
        };
        counter.increment(1);
        reply
    }

    /// Has the answers validated by the minister, until it is dropped.
    pub async fn run_clerk(self: Arc<Self>) {
        self.clerk.validator.run(&self.member).await;
    }
}
