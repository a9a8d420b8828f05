//! Finds the node that an argument names.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, ToSocketAddrs};

use anyhow::anyhow;
use futures::future::try_join_all;
use ministry_transport::{Service, Target};
use ministry_types::NodeId;
use ministry_types::government::{NodeCondition, NodeEntry};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_wire::admin::{AdminClient, Status};
use ministry_wire::hello::Subject;
use ministry_wire::register::{Registered, Sighting};

use crate::{Access, Failure, Kind};

/// With so many digits, a text is an id although a host may have that name.
const ID_DIGITS: usize = 8;

/// The names of the nodes' machines.
pub type Hosts = BTreeMap<NodeId, String>;

/// Asks the node that has given the status.
pub async fn hosts(access: &Access, status: &Status) -> Hosts {
    let Some(address) = status.map.address(status.node) else { return Hosts::new() };
    let request = |client: AdminClient, context| async move { client.hosts(context).await };
    let (peers, target) = (access.peers(), Target::node(status.node, address));
    let asked = peers.call(target, Service::Admin, ATTEMPT_TIMEOUT, request);
    asked.await.unwrap_or_default()
}

/// Asks the node that has given the status which links a failover without this node would lack.
pub async fn cut_links(
    access: &Access,
    status: &Status,
    without: NodeId,
) -> Result<Vec<(NodeId, NodeId)>, Failure> {
    let Some(address) = status.map.address(status.node) else { return Ok(Vec::new()) };
    let request =
        |client: AdminClient, context| async move { client.cut_links(context, without).await };
    let (peers, target) = (access.peers(), Target::node(status.node, address));
    let asked = peers.call(target, Service::Admin, ATTEMPT_TIMEOUT, request);
    asked.await.map_err(|error| Failure::text(Kind::Unreachable, error.to_string()))
}

/// As [`find`], also among the removed nodes of the register. All digits of an id always do.
pub async fn find_even_removed(
    access: &Access,
    status: &Status,
    register: &[Registered],
    text: &str,
) -> Result<NodeId, Failure> {
    if let Ok(node) = text.parse() {
        return Ok(node);
    }
    let fitting = register.iter().filter_map(|row| {
        let Subject::Node(node) = row.subject else { return None };
        let is_place = |seen: &Sighting| {
            seen.address.to_string() == text
                || seen.host.as_ref().is_some_and(|host| host.eq_ignore_ascii_case(text))
        };
        let fits = node.to_string().starts_with(&text.to_lowercase())
            || row.holder.last_contact.as_ref().is_some_and(is_place);
        (fits && row.is_revoked).then_some(node)
    });
    let mut found = BTreeSet::from_iter(fitting);
    match find(access, status, text).await {
        Ok(node) => _ = found.insert(node),
        Err(failure) if found.is_empty() || failure.kind == Kind::Usage => return Err(failure),
        Err(_) => {}
    }
    match Vec::from_iter(found)[..] {
        [node] => Ok(node),
        ref several => {
            let ids = Vec::from_iter(several.iter().map(NodeId::short)).join(", ");
            let text =
                format!("'{text}' can be the nodes {ids}, of which some are removed: give an id");
            Err(Failure::text(Kind::Usage, text))
        }
    }
}

/// Finds a node by the beginning of its id, its address or its host. Asks the name service last, and blocks then.
pub async fn find(access: &Access, status: &Status, text: &str) -> Result<NodeId, Failure> {
    let look_up = || (text, 0).to_socket_addrs().into_iter().flatten().map(|of| of.ip()).collect();
    find_with(status, &hosts(access, status).await, text, look_up)
}

/// As [`find`], for several.
pub async fn find_all(
    access: &Access,
    status: &Status,
    texts: &[String],
) -> Result<Vec<NodeId>, Failure> {
    try_join_all(texts.iter().map(|text| find(access, status, text))).await
}

fn find_with(
    status: &Status,
    hosts: &Hosts,
    text: &str,
    look_up: impl FnOnce() -> Vec<IpAddr>,
) -> Result<NodeId, Failure> {
    let all = |fits: &dyn Fn(NodeId, &NodeEntry) -> bool| {
        let found = status.map.nodes.iter().filter(|(node, entry)| fits(**node, entry));
        let mut found = Vec::from_iter(found);
        // A machine that has joined again has two nodes.
        if found.iter().any(|(_, entry)| entry.condition != NodeCondition::Revoked) {
            found.retain(|(node, entry)| {
                entry.condition != NodeCondition::Revoked || node.to_string().starts_with(text)
            });
        }
        Vec::from_iter(found.into_iter().map(|(node, _)| *node))
    };
    let lower = text.to_lowercase();
    let by_id = all(&|node, _| node.to_string().starts_with(&lower));
    let is_named = |address: String| {
        let host = address.rsplit_once(':').map_or("", |(host, _)| host);
        [&address[..], host, host.trim_matches(['[', ']'])]
            .iter()
            .any(|of| of.eq_ignore_ascii_case(text))
    };
    let mut found = all(&|node, entry| {
        is_named(status.address(node, entry).to_string())
            || is_named(entry.profile.address.to_string())
            || hosts.get(&node).is_some_and(|host| host.eq_ignore_ascii_case(text))
    });
    if found.is_empty() {
        // A node without that setting has its host name there.
        found = all(&|_, entry| entry.profile.failure_domain.eq_ignore_ascii_case(text));
    }
    if by_id.len() > 1 && found.is_empty() {
        let text = format!("'{text}' can be {} nodes: give more digits", by_id.len());
        return Err(Failure::text(Kind::Usage, text));
    } else if by_id.len() == 1 && text.len() >= ID_DIGITS {
        return Ok(by_id[0]);
    }
    found = Vec::from_iter(BTreeSet::from_iter(found.into_iter().chain(by_id)));
    // The name service reads a number as an address.
    if found.is_empty() && !lower.bytes().all(|digit| digit.is_ascii_digit()) {
        let addresses = look_up();
        found = all(&|_, entry| addresses.contains(&entry.profile.address.ip()));
    }
    match found[..] {
        [node] => Ok(node),
        [] => {
            Err(anyhow!("there is no node '{text}': 'ministryctl node list' shows all ids").into())
        }
        _ => {
            let ids = Vec::from_iter(found.iter().map(NodeId::short)).join(", ");
            let port_of = |node: &NodeId| status.map.nodes[node].profile.address.port();
            let has_one_port = BTreeSet::from_iter(found.iter().map(port_of)).len() == 1;
            let advice = if has_one_port { "give an id" } else { "give an id, or the port" };
            Err(Failure::text(Kind::Usage, format!("'{text}' can be the nodes {ids}: {advice}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use ministry_report::sample::{id, sample};

    use super::*;

    #[test]
    fn a_node_is_found_by_its_id_its_address_its_host_or_another_name_of_that() {
        let mut status = sample(4);
        status.host_names.insert(id(2), "Store.example:7400".parse().unwrap());
        status.map.nodes.get_mut(&id(4)).unwrap().profile.address = ([10, 0, 0, 3], 7401).into();
        let hosts = Hosts::from([(id(3), "db1".to_owned()), (id(4), "02".to_owned())]);
        let find = |text: &str| {
            let look_up = || Vec::from_iter((text == "alias").then_some([10, 0, 0, 1].into()));
            find_with(&status, &hosts, text, look_up).map_err(|failure| failure.kind)
        };
        let names =
            ["0101", "alias", "store.example", "10.0.0.2", "10.0.0.3:7400", "10.0.0.3:7401"];
        assert_eq!(names.map(find), [1, 1, 2, 2, 3, 4].map(|node| Ok(id(node))));
        assert_eq!(["DB1", "020"].map(find), [3, 2].map(|node| Ok(id(node))));
        assert_eq!(["0", "10.0.0.3", "02"].map(find), [Err(Kind::Usage); 3]);
        assert_eq!(["ff", "store", "10.0.0"].map(find), [Err(Kind::Failed); 3]);
    }

    #[test]
    fn a_port_is_asked_for_only_if_it_tells_the_nodes_apart() {
        for (port, is_asked_for) in [(7400, false), (7401, true)] {
            let mut status = sample(4);
            let entry = status.map.nodes.get_mut(&id(4)).unwrap();
            entry.profile.address = ([10, 0, 0, 3], port).into();
            let failure = find_with(&status, &Hosts::new(), "10.0.0.3", Vec::new).unwrap_err();
            assert_eq!(failure.error.to_string().contains("or the port"), is_asked_for);
        }
    }
}
