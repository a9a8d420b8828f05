//! The text output of the commands.

pub mod migration;

use std::collections::BTreeSet;
use std::fmt::Write;

use ministry_report::node_names::NodeNames;
use ministry_report::schema::{
    CatchingUpOut, ClientLoadOut, DoctorOut, EventOut, LeasesOut, LoadOut, MigrationOut,
    MinistryOut, NodeOut, PgOut, PoolsOut, RoleOut, ScrubbedOut, StatusOut, SubtreeLoadOut, TopOut,
    WhereOut,
};
use ministry_report::text::{bytes, counted, percent, printable, short};

use crate::cli::TopBy;
use crate::table::{NARROW_BELOW, columns, list, or_dash, table, text};

/// Formats ids as a list of their first digits.
pub fn shorts(identities: &[String]) -> String {
    list(&identities.iter().map(|identity| short(identity).to_owned()).collect::<Vec<_>>())
}

fn named<'a>(names: &NodeNames, nodes: impl IntoIterator<Item = &'a String>) -> String {
    list(&Vec::from_iter(nodes.into_iter().map(|node| names.of(node))))
}

/// The first paragraph of `status` and `doctor`.
fn effects(sentences: &[String]) -> String {
    String::from_iter(sentences.iter().map(|sentence| wrapped(sentence))) + "\n"
}

/// `status`.
pub fn status(status: &StatusOut) -> String {
    let mut page = effects(&status.effects);
    let mut line = |name: &str, value: String| {
        // Writing into a string does not fail.
        let _ = writeln!(page, "{name:<12} {}", printable(&value));
    };
    line("cluster", status.cluster.clone());
    let address = |id: &String| {
        let node = status.nodes.iter().find(|node| node.node == *id);
        node.map_or(String::new(), |node| format!(" at {}", node.address))
    };
    line(
        "president",
        match &status.president {
            Some(president) => {
                format!("{}{} (term {})", short(president), address(president), status.term)
            }
            None => "none".to_owned(),
        },
    );
    let alive = status.nodes.iter().filter(|node| node.condition == "alive").count();
    line("nodes", format!("{alive} of {} answer", status.nodes.len()));
    let pgs = &status.placement_groups;
    line("placement", format!("{} of {} placement groups have all replicas", pgs.whole, pgs.total));
    for node in &status.catching_up {
        line("catching up", catching_up(node));
    }
    if let Some(usage) = &status.usage {
        let room = (bytes(usage.available_bytes), bytes(usage.total_bytes));
        line("space", format!("{} of {} available; {} inodes", room.0, room.1, usage.inodes));
    }
    if let Some(contents) = status.contents.and_then(|contents| contents.text()) {
        line("contents", contents);
    }
    let detached = status.ministries.iter().filter_map(|one| one.detached_directories).sum();
    if detached > 0 {
        line("emptying", counted(detached, "removed directory", "removed directories"));
    }
    line("balancing", status.balancing.clone());
    let intervals = counted(status.ownership_intervals as u64, "interval", "intervals");
    line(
        "map",
        format!("version {}, {intervals}, cluster log at {}", status.map_version, status.applied),
    );
    page.push('\n');
    page.push_str(&nodes(&status.nodes));
    page.push('\n');
    page.push_str(&ministries(
        &status.ministries,
        &status.migrations,
        &NodeNames::from_nodes(&status.nodes),
    ));
    page.push('\n');
    if status.healthy && status.warnings.is_empty() {
        page.push_str("all is well\n");
    }
    for problem in &status.problems {
        page.push_str(&wrapped(&format!("! {problem}")));
    }
    for warning in &status.warnings {
        page.push_str(&wrapped(&format!("warning: {warning}")));
    }
    page
}

/// The progress of a node whose data is being brought up to date.
fn catching_up(node: &CatchingUpOut) -> String {
    let CatchingUpOut { placement_groups, percent, compared_bytes, copied_bytes, .. } = node;
    let rate = bytes(compared_bytes / node.seconds.max(1));
    let left = match node.seconds_left {
        None => String::new(),
        Some(seconds @ ..120) => format!(", {seconds} s left"),
        Some(seconds) => format!(", {} min left", seconds / 60),
    };
    let later = match node.queued_placement_groups {
        0 => String::new(),
        queued => format!(", then {queued} more"),
    };
    format!(
        "{} ({placement_groups} PGs{later}): {percent} %, {} at {rate}/s, {} copied{left}",
        short(&node.node),
        bytes(*compared_bytes),
        bytes(*copied_bytes)
    )
}

/// Wraps a sentence to the width of the terminal; a longer word is split.
pub fn wrapped(sentence: &str) -> String {
    wrapped_after("", sentence)
}

/// The same, with some characters in front of the first line.
fn wrapped_after(start: &str, sentence: &str) -> String {
    let columns = columns().map_or(usize::MAX, usize::from);
    let mut page = start.to_owned();
    let mut width = start.len();
    for (at, word) in printable(sentence).split(' ').enumerate() {
        let letters: Vec<char> = word.chars().collect();
        for (number, piece) in letters.chunks(columns - 2).enumerate() {
            let is_first = at == 0 && number == 0;
            if !is_first && (number > 0 || width + 1 + piece.len() > columns) {
                page.push_str("\n  ");
                width = 2;
            } else if !is_first {
                page.push(' ');
                width += 1;
            }
            page.extend(piece);
            width += piece.len();
        }
    }
    page.push('\n');
    page
}

/// `ministries`.
pub fn ministries(all: &[MinistryOut], migrations: &[MigrationOut], names: &NodeNames) -> String {
    let mut table =
        table(&["MINISTRY", "PATH", "STATE", "LOAD", "INODES", "EPOCH", "MINISTER", "CLERKS"]);
    for ministry in all {
        let state = match (ministry.condition.as_str(), ministry.serving) {
            ("governed", Some(true)) => "serves".to_owned(),
            ("governed", Some(false)) => "appointed".to_owned(),
            (word, _) => match &ministry.reason {
                Some(reason) => format!("{word}: {reason}"),
                None => word.to_owned(),
            },
        };
        table.add_row([
            ministry.ministry.to_string(),
            list(ministry.labels()),
            state,
            or_dash(ministry.load.map(|load| percent(load.minister))),
            or_dash(ministry.inodes),
            ministry.epoch.to_string(),
            named(names, &ministry.minister),
            list(&names.clerks(ministry)),
        ]);
    }
    let mut page = text(&table) + if migrations.is_empty() { "" } else { "\n" };
    page.extend(
        migrations.iter().map(|one| wrapped(&format!("{}: {}", one.title(), one.progress()))),
    );
    page
}

/// `pools`.
pub fn pools(all: &PoolsOut) -> String {
    let mut table = table(&["POOL", "REPLICAS", "MINIMUM", "IN SYNC", "DIRECTORIES", "PGS"]);
    for pool in &all.pools {
        let in_sync = match (pool.in_sync_min, pool.in_sync_max) {
            (min, max) if min == max => min.to_string(),
            (min, max) => format!("{min} to {max}"),
        };
        table.add_row([
            pool.pool.to_string(),
            pool.replicas.to_string(),
            pool.min_replicas.to_string(),
            in_sync,
            list(&pool.directories),
            pool.placement_groups.to_string(),
        ]);
    }
    text(&table)
}

/// `roles`.
pub fn roles(all: &[RoleOut]) -> String {
    let mut table = table(&["NODE", "ADDRESS", "STATE", "ROLES", "MASTER", "SLAVE"]);
    for role in all {
        let mut roles = Vec::new();
        if role.president {
            roles.push("president".to_owned());
        }
        roles.extend(role.minister_of.iter().map(|number| format!("minister of {number}")));
        roles.extend(role.clerk_of.iter().map(|number| format!("clerk of {number}")));
        if role.idle {
            roles.push("idle".to_owned());
        }
        if role.elector {
            roles.push("elector".to_owned());
        }
        table.add_row([
            short(&role.node).to_owned(),
            role.address.clone(),
            role.condition.clone(),
            list(&roles),
            format!("{} PGs", role.master_of_pgs),
            format!("{} PGs", role.slave_in_pgs),
        ]);
    }
    text(&table)
}

/// `node list`.
pub fn nodes(all: &[NodeOut]) -> String {
    let headings = ["NODE", "ADDRESS", "STATE", "DOMAIN", "WEIGHT", "FREE", "HEARD", "VERSION"];
    // Most nodes have their host as the domain, and the table is wide enough.
    let is_new = |node: &NodeOut| node.host.as_ref().is_some_and(|of| *of != node.failure_domain);
    let hosts = BTreeSet::from_iter(all.iter().map(|node| &node.host));
    let has_hosts = all.iter().any(is_new) && hosts.len() > 1;
    let mut table = table(&[&headings[..], if has_hosts { &["HOST"] } else { &[] }].concat());
    for node in all {
        let cells = [
            short(&node.node).to_owned(),
            node.address.clone(),
            match node.draining {
                true => format!("{}, draining", node.condition),
                false => node.condition.clone(),
            },
            node.failure_domain.clone(),
            node.storage_weight.to_string(),
            or_dash(node.disk_available_bytes.map(bytes)),
            or_dash(node.answered_ms_ago.map(|ms| format!("{ms} ms ago"))),
            node.version.clone(),
        ];
        table.add_row(cells.into_iter().chain(has_hosts.then(|| or_dash(node.host.clone()))));
    }
    text(&table)
}

/// `scrub`.
pub fn scrub(all: &[ScrubbedOut], names: &NodeNames) -> String {
    let mut table = table(&["MASTER", "STATE", "FILES", "REPAIRED", "FAILED"]);
    for node in all {
        let state = match node.running {
            Some(true) => "running",
            Some(false) => "done",
            None => "no answer",
        };
        table.add_row([
            names.of(&node.node),
            state.to_owned(),
            node.files.to_string(),
            bytes(node.repaired_bytes),
            node.failed.to_string(),
        ]);
    }
    text(&table)
}

/// `pgs`.
pub fn pgs(all: &[PgOut], names: &NodeNames) -> String {
    let mut table = table(&["PG", "EPOCH", "MASTER", "SLAVES", "IN SYNC", "POOL", "SHARD"]);
    for pg in all {
        let members = pg.slaves.len() + usize::from(pg.master.is_some());
        let in_sync = match pg.in_sync.len() == members {
            true => format!("all {members}"),
            false => shorts(&pg.in_sync),
        };
        table.add_row([
            pg.pg.to_string(),
            pg.epoch.to_string(),
            named(names, &pg.master),
            named(names, &pg.slaves),
            in_sync,
            pg.pool.to_string(),
            match pg.shard_fraction < 1.0 {
                true => format!("1/{} of {}", pg.shard_fraction.recip(), pg.shard),
                false => pg.shard.to_string(),
            },
        ]);
    }
    text(&table)
}

/// `events`.
pub fn events(all: &[EventOut], names: &NodeNames) -> String {
    let subject = |event: &EventOut| match event.subject.strip_prefix("node ") {
        Some(node) => format!("node {}", names.of(node)),
        None => event.subject.clone(),
    };
    if columns().is_some_and(|columns| columns < NARROW_BELOW) {
        // Six columns would leave a word or two of the reason in each line.
        let line =
            |event| event_line(&EventOut { subject: subject(event), ..EventOut::clone(event) });
        return all.iter().map(line).collect();
    }
    let mut table = table(&["INDEX", "TIME (UTC)", "ORDER", "ABOUT", "WHAT", "WHY"]);
    for event in all {
        // Show whole seconds; `--json` has the full time.
        let time = event.time.get(..19).unwrap_or(&event.time).replace('T', " ");
        table.add_row([
            event.index.to_string(),
            time,
            event.order.clone(),
            subject(event),
            event.text.clone(),
            event.reason.clone(),
        ]);
    }
    text(&table)
}

/// Formats one order as a paragraph, for `events --follow`.
pub fn event_line(event: &EventOut) -> String {
    let time = event.time.get(..19).unwrap_or(&event.time).replace('T', " ");
    let about = (&event.order, &event.subject);
    let head = format!("{} {time} {} {}: {}", event.index, about.0, about.1, event.text);
    wrapped(&format!("{head} ({})", event.reason))
}

/// `doctor`.
pub fn doctor(found: &DoctorOut) -> String {
    let mut page = String::new();
    for (urgency, heading) in
        [("act", "NEEDS YOU"), ("heals", "HEALS BY ITSELF"), ("notice", "GOOD TO KNOW")]
    {
        let findings = found.findings.iter().filter(|finding| finding.urgency == urgency);
        for (number, finding) in findings.enumerate() {
            if number == 0 {
                let gap = if page.is_empty() { "" } else { "\n" };
                // Writing into a string does not fail.
                let _ = writeln!(page, "{gap}{heading}");
            }
            page.push_str(&wrapped(&format!("! {}", finding.text)));
            page.extend(finding.paths.iter().map(|path| wrapped_after("  in ", path)));
            page.push_str(&wrapped_after("  ", &finding.next));
            if let Some(command) = &finding.command {
                let _ = writeln!(page, "  $ {}", printable(command));
            }
        }
    }
    if found.findings.is_empty() {
        page.push_str("all is well\n");
    }
    if !found.places.is_empty() {
        page.push('\n');
        page.extend(found.places.iter().map(|place| wrapped(place)));
    }
    effects(&found.effects) + &page
}

/// `top`.
pub fn top(found: &TopOut, by: TopBy) -> String {
    let client =
        |one: &ClientLoadOut| (format!("{} at {}", short(&one.client), one.address), one.rates);
    let numbered = |LoadOut { id, path, rates }: &LoadOut| {
        (path.as_ref().map_or_else(|| id.to_string(), |path| format!("{id} ({path})")), *rates)
    };
    let subtree = |one: &SubtreeLoadOut| (one.path.clone(), one.rates);
    let (heading, rows): (_, Vec<_>) = match by {
        TopBy::Client => ("CLIENT", found.clients.iter().map(client).collect()),
        TopBy::User => ("USER", found.users.iter().map(numbered).collect()),
        TopBy::Ministry => ("MINISTRY", found.ministries.iter().map(numbered).collect()),
        TopBy::Subtree => ("SUBTREE", found.subtrees.iter().map(subtree).collect()),
    };
    let mut table = table(&[heading, "CHANGES/S", "QUERIES/S", "READ/S", "WRITTEN/S"]);
    for (name, rates) in rows {
        table.add_row([
            name,
            format!("{:.0}", rates.changes),
            format!("{:.0}", rates.queries),
            bytes(rates.read_bytes as u64),
            bytes(rates.written_bytes as u64),
        ]);
    }
    text(&table)
}

/// `leases`.
pub fn leases(found: &LeasesOut) -> String {
    let mut page = match found.leases.as_slice() {
        [] => format!("no client caches {}\n", printable(&found.path)),
        leases => {
            let mut table = table(&["CLIENT", "LEASE", "BYTES", "FOR", ""]);
            for lease in leases {
                table.add_row([
                    short(&lease.client).to_owned(),
                    lease.lease.clone(),
                    match lease.regions.as_deref() {
                        None => "all".to_owned(),
                        Some([]) => "none".to_owned(),
                        Some([[first, end]]) => format!("{first} to {}", end - 1),
                        Some(all @ [[first, _], .., [_, end]]) => {
                            format!("{} regions in {first} to {}", all.len(), end - 1)
                        }
                    },
                    span(lease.age_seconds),
                    if lease.recalled { "being taken back" } else { "" }.to_owned(),
                ]);
            }
            text(&table)
        }
    };
    if !found.locks.is_empty() {
        let mut table = table(&["CLIENT", "PROCESS", "LOCK", "BYTES", ""]);
        for lock in &found.locks {
            let end = lock.last.map_or("end".to_owned(), |last| last.to_string());
            table.add_row([
                short(&lock.client).to_owned(),
                if lock.pid == 0 { "-".to_owned() } else { lock.pid.to_string() },
                format!("{}, {}", lock.kind, lock.mode),
                format!("{} to {end}", lock.first),
                if lock.waiting { "waiting" } else { "" }.to_owned(),
            ]);
        }
        let _ = write!(page, "\n{}", text(&table));
    }
    if found.locks.iter().any(|lock| lock.kind == "lease") {
        page.push_str(&wrapped(
            "The client with the lease grants the locks itself. They are not listed.",
        ));
    }
    if !found.open.is_empty() {
        let clients: Vec<&str> = found.open.iter().map(|client| short(client)).collect();
        page.push_str(&wrapped(&format!("open at: {}", clients.join(", "))));
    }
    if let Some(last) = &found.last_recall {
        let (ago, took) = (span(last.seconds_ago), span(last.took_seconds));
        // Writing into a string does not fail.
        let _ = writeln!(page, "last taken back {ago} ago, in {took}");
    }
    page
}

/// Returns a duration in the unit that fits.
fn span(seconds: f64) -> String {
    match seconds {
        ..1.0 => format!("{:.1} ms", seconds * 1000.0),
        ..120.0 => format!("{seconds:.0} s"),
        ..7200.0 => format!("{:.0} min", seconds / 60.0),
        _ => format!("{:.0} h", seconds / 3600.0),
    }
}

/// `where`.
pub fn place(place: &WhereOut, names: &NodeNames) -> String {
    let mut page = String::new();
    let mut line = |name: &str, value: String| {
        // Writing into a string does not fail.
        let _ = writeln!(page, "{name:<10} {}", printable(&value));
    };
    line("path", place.path.clone());
    line("object", format!("{}, inode {}", place.kind, place.inode));
    let sizes = (bytes(place.size_bytes), bytes(place.allocated_bytes));
    line("size", format!("{} ({} allocated per replica)", sizes.0, sizes.1));
    let ministry = &place.ministry;
    line("ministry", format!("{} ({})", ministry.ministry, ministry.path));
    line("minister", format!("{} (epoch {})", named(names, &ministry.minister), ministry.epoch));
    line("clerks", list(&names.clerks(ministry)));
    let layout = match (place.layout.as_str(), place.chunk_bytes) {
        ("inline", _) => "in the inode, on every member of the ministry".to_owned(),
        ("chunked", Some(size)) => {
            let plural = if place.chunks_total == 1 { "" } else { "s" };
            format!("{} chunk{plural} of up to {}", place.chunks_total, bytes(size))
        }
        _ => "none".to_owned(),
    };
    line("data", layout);
    match &place.cold_bytes {
        Some(tiers) => tiers
            .iter()
            .for_each(|(name, size)| line("cold", format!("{} in the tier {name}", bytes(*size)))),
        None => line("cold", "not known, because its minister does not answer".to_owned()),
    }
    let mut leases = std::collections::BTreeMap::<&str, u32>::new();
    place.leases.iter().for_each(|lease| *leases.entry(&lease.lease).or_default() += 1);
    let leases: Vec<String> =
        leases.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
    line("leases", if leases.is_empty() { "none".to_owned() } else { leases.join(", ") });
    if place.chunks.is_empty() {
        return page;
    }
    page.push('\n');
    let mut table = table(&["CHUNK", "PG", "MASTER", "SLAVES", "IN SYNC"]);
    for chunk in &place.chunks {
        let with_role = |role: &str| {
            let held = chunk.replicas.iter().filter(|replica| replica.role == role);
            named(names, held.map(|replica| &replica.node))
        };
        let in_sync = chunk.replicas.iter().filter(|replica| replica.in_sync).count();
        table.add_row([
            chunk.chunk.to_string(),
            chunk.pg.to_string(),
            with_role("master"),
            with_role("slave"),
            format!("{in_sync} of {}", chunk.replicas.len()),
        ]);
    }
    page.push_str(&text(&table));
    let shown = place.chunks.len() as u64;
    if shown < place.chunks_total {
        let more = place.chunks_total - shown;
        page.push_str(&format!("… and {more} more chunks: use --chunks to list them\n"));
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;
    use ministry_report::sample::sample;
    use ministry_report::schema::{ChunkOut, ReplicaOut};
    use ministry_report::status as report;

    fn fits(page: &str) {
        for line in page.lines() {
            assert!(line.chars().count() <= 100, "{} columns: {line}", line.chars().count());
        }
    }

    fn event() -> EventOut {
        EventOut {
            index: 123_456_789,
            time: "2026-11-20T10:11:12.123456789Z".into(),
            president: "ab".repeat(32),
            order: "ministry-condition".into(),
            subject: "ministry 4711".into(),
            text: "ministry 4711 is down from now on ".repeat(4),
            reason: "no majority of its members answers: 01020304 has not answered for 3 s, "
                .repeat(3),
        }
    }

    #[test]
    fn every_table_fits_a_hundred_columns() {
        for nodes in [1, 3, 5, 50] {
            let sample = sample(nodes);
            fits(&status(&report::status(&sample)));
            fits(&ministries(&report::ministries(&sample), &[], &NodeNames::new(&sample)));
            fits(&roles(&report::roles(&sample)));
            fits(&super::nodes(&report::nodes(&sample)));
            fits(&pgs(&report::pgs(&sample.map), &NodeNames::new(&sample)));
        }
        for nodes in [3, 5] {
            fits(&doctor(&report::doctor(&sample(nodes), &[].into(), Vec::new())));
        }
        fits(&events(&[event(), event()], &NodeNames::default()));
        fits(&event_line(&event()));
    }

    #[test]
    fn findings_escape_the_path_of_a_ministry() {
        let mut state = sample(3);
        state.map.ministries.values_mut().for_each(|one| one.path = "/a\n\u{202e}".into());
        let page = doctor(&report::doctor(&state, &[].into(), Vec::new()));
        assert!(page.contains(r"(/a\n\u{202e})"), "{page}");
    }

    #[test]
    fn where_fits_and_says_what_it_leaves_out() {
        let sample = sample(3);
        let replica = |role: &str| ReplicaOut {
            node: "01".repeat(32),
            address: Some("[2001:db8:1234:5678:9abc:def0:1234:5678]:65535".into()),
            role: role.into(),
            in_sync: true,
        };
        let chunk = |number| ChunkOut {
            chunk: number,
            pg: 63,
            replicas: vec![replica("master"), replica("slave"), replica("slave")],
        };
        let found = WhereOut {
            cold_bytes: Some(Default::default()),
            leases: Vec::new(),
            path: "/data".into(),
            inode: 1 << 40,
            kind: "file".into(),
            size_bytes: 1 << 40,
            allocated_bytes: 1 << 40,
            ministry: report::ministries(&sample).remove(0),
            layout: "chunked".into(),
            chunk_bytes: Some(64 << 20),
            chunks_total: 16_384,
            chunks: (0..4).map(chunk).collect(),
        };
        let page = place(&found, &NodeNames::new(&sample));
        fits(&page);
        assert!(page.contains("16380 more chunks"), "{page}");
    }
}
