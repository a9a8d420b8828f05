//! `invite`: one-time join tokens, one per line.

use ministry_admin::access::Repeat;
use ministry_admin::credentials::Credentials;
use ministry_admin::{Access, Failure, Kind};
use ministry_report::schema::{TokenOut, TokensOut};
use ministry_report::status as report;
use ministry_wire::admin::InviteRole;

use super::grants;
use crate::cli::grants::GrantArgs;
use crate::cli::{Global, InviteArgs};
use crate::commands::print;

/// `invite`.
pub async fn run(global: &Global, args: &InviteArgs) -> Result<(), Failure> {
    let is_limited = args.grant != GrantArgs::default();
    if is_limited && !args.role.client {
        return Err(Failure::text(Kind::Usage, "only a client can be limited: use --client"));
    }
    let mut access = match &args.data {
        Some(data) => {
            Access::with(&global.options(), Credentials::of_node(data, &global.address)?)?
        }
        None => global.access()?,
    };
    let role = match (args.role.node, args.role.client) {
        (true, _) => InviteRole::Node,
        (_, true) => InviteRole::Client,
        _ => InviteRole::Operator,
    };
    let grant = match is_limited {
        true => Some(grants::prepare(&mut access, &args.grant).await?),
        false => None,
    };
    let (life, count) = (args.life, args.count);
    // Repeating is safe: a token that was never delivered expires.
    let invitations = access
        .change(Repeat::Harmless, |client, context| async move {
            match (args.name.clone(), grant) {
                (Some(name), _) => {
                    client.invite_named(context, name, role, grant, life, count).await
                }
                (None, Some(grant)) => client.invite_limited(context, grant, life, count).await,
                (None, None) => client.invite(context, role, life, count).await,
            }
        })
        .await?;
    let tokens = invitations
        .into_iter()
        .map(|one| TokenOut { token: one.token, expires: report::time(one.expires) })
        .collect();
    print(global, &TokensOut { tokens }, |out| {
        out.tokens.iter().map(|one| format!("{}\n", one.token)).collect()
    })
}
