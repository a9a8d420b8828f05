//! `client revoke`, `operator revoke`: the cluster no longer accepts a certificate.

use ministry_admin::access::Repeat;
use ministry_admin::certificates::{self, choose, id_of, similar};
use ministry_admin::{Failure, Kind};
use ministry_transport::Role;
use ministry_types::ClientId;
use ministry_types::text::printable;
use ministry_wire::register::Registered;

use crate::cli::{Global, RevokeArgs};
use crate::commands::inspect::top;
use crate::commands::print;

/// `client revoke`, `operator revoke`.
pub async fn run(global: &Global, args: &RevokeArgs, role: Role) -> Result<(), Failure> {
    let mut access = global.access()?;
    let register = certificates::read(&mut access).await?;
    let id = match args.id.parse::<ClientId>() {
        Ok(id) => id,
        Err(_) => {
            let (_, clients) = top::activity(&mut access).await?;
            let connected = clients.iter().map(|client| client.client).collect();
            choose(&args.id, role, &connected, &register)?
        }
    };
    let is_own = access.saved_identity().await.peer().client() == Some(id);
    let change = access.change(Repeat::Harmless, |client, context| async move {
        client.revoke(context, id.to_string()).await
    });
    match change.await {
        // The revocation has ended the connection, and the repeated call is refused.
        Err(failure) if is_own && failure.kind == Kind::Credentials => {}
        result => result?,
    }
    if is_own {
        eprintln!(
            "warning: that was your own certificate. If no other operator can invite you, run \
             'ministryctl invite --operator --data DIR' on a node"
        );
    }
    let is_known = register.iter().any(|row| id_of(row) == Some(id));
    if !is_known {
        warn_of_unknown(id, &register);
    }
    print(global, &serde_json::json!({ "revoked": id.to_string(), "known": is_known }), |_| {
        format!("{id} is revoked\n")
    })
}

/// The id stays revoked, because the register lacks older certificates that were never used again.
fn warn_of_unknown(id: ClientId, register: &[Registered]) {
    eprintln!(
        "warning: the id {id} is unknown. If it is mistyped, the certificate that you mean still works: see \
         'ministryctl client list --all' and 'ministryctl operator list'"
    );
    for Registered { subject, holder, .. } in similar(id, register) {
        let name = holder.name.as_ref().map_or(String::new(), |name| format!(" '{name}'"));
        let machine = holder
            .last_contact
            .as_ref()
            .map_or(String::new(), |seen| format!(" on {}", seen.machine()));
        eprintln!("{}", printable(&format!("similar: {subject}{name}{machine}")));
    }
}
