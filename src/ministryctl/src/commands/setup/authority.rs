//! `authority status`, `authority rotate` and `certificate admit`.

use std::collections::BTreeMap;
use std::io::IsTerminal;

use ministry_admin::{Access, Failure, Kind, authority, certificates, nodes, retention};
use ministry_report::schema::{AuthorityOut, MachineOut};
use ministry_report::text::time;
use ministry_telemetry::progress::Progress;
use ministry_types::government::NodeCondition;
use ministry_types::{ClientId, NodeId};
use ministry_wire::authority::{EARLIER_MAX, RotationRequest, Theft};
use ministry_wire::hello::Subject;
use ministry_wire::register::{Holder, Registered};

use crate::cli::Global;
use crate::cli::authority::{AuthorityCommand, CertificateCommand, RotateArgs};
use crate::commands::print;
use crate::table;

/// `authority`.
pub async fn run(global: &Global, command: &AuthorityCommand) -> Result<(), Failure> {
    let mut access = global.access()?;
    if let AuthorityCommand::Rotate(args) = command {
        rotate(&mut access, args).await?;
    }
    print(global, &describe(&mut access).await?, page)
}

async fn rotate(access: &mut Access, args: &RotateArgs) -> Result<(), Failure> {
    let mut request =
        RotationRequest { rotations: authority::status(access).await?.rotations, theft: None };
    if let Some((node, since)) = args.stolen.as_ref().zip(args.since) {
        let (status, register) = (access.status().await?, certificates::read(access).await?);
        let node = nodes::find_even_removed(access, &status, &register, node).await?;
        request.theft = Some(Theft { node, since, kept: args.keep.iter().cloned().collect() });
    }
    let blocked = authority::rotate(access, &request, true).await?;
    if !args.yes {
        confirm(&request, &certificates::read(access).await?, &blocked)?;
        access.renew();
    }
    authority::rotate(access, &request, false).await?;
    if args.wait {
        let _progress = Progress::begin("replacing the authority");
        access.wait_long();
        let done = authority::wait(access, &request).await?;
        if let Err(failure) = access.renew_certificate(Some(done.hash)).await {
            eprintln!(
                "warning: your own credentials still trust the old authority: {:#}",
                failure.error
            );
        }
    }
    Ok(())
}

fn confirm(
    request: &RotationRequest,
    register: &[Registered],
    blocked: &[Subject],
) -> Result<(), Failure> {
    let stolen = request.theft.as_ref().map(|theft| Subject::Node(theft.node));
    let fate = |row: &Registered| match row.subject {
        subject if Some(subject) == stolen => "will be revoked",
        subject if row.holder.is_blocked || blocked.contains(&subject) => "will be blocked",
        _ => "stays",
    };
    let rows = register
        .iter()
        .filter(|row| !row.is_revoked)
        .map(|row| machine(row.subject, &row.holder, fate(row)));
    eprintln!(
        "{}\nAll tokens end. Certificates that are not listed will be refused until you admit them.",
        machines(&Vec::from_iter(rows))
    );
    if !std::io::stdin().is_terminal() {
        return Err(Failure::text(
            Kind::Usage,
            "nothing was changed: without a terminal, confirm with --yes",
        ));
    }
    eprint!("This cannot be undone. Type 'rotate' to go on: ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    (answer.trim() == "rotate")
        .then_some(())
        .ok_or_else(|| Failure::text(Kind::Failed, "not confirmed: nothing was changed"))
}

fn machine(subject: Subject, holder: &Holder, state: &str) -> MachineOut {
    MachineOut {
        role: subject.role().to_string(),
        id: subject.id(),
        name: holder.name.clone(),
        machine: holder.last_contact.as_ref().map(|seen| seen.machine()),
        state: state.to_owned(),
    }
}

async fn describe(access: &mut Access) -> Result<AuthorityOut, Failure> {
    let (state, map) = (authority::status(access).await?, access.status().await?.map);
    let unknown = |(subject, seen)| {
        (
            subject,
            machine(subject, &Holder { last_contact: Some(seen), ..Holder::default() }, "unknown"),
        )
    };
    let mut found =
        BTreeMap::from_iter(authority::strangers(access).await?.into_iter().map(unknown));
    let own = access.saved_identity().await;
    // The register learns of these a moment later, or not at all.
    let follows = |subject| match subject {
        Subject::Node(node) => {
            map.nodes.get(&node).is_none_or(|of| of.condition == NodeCondition::Alive)
        }
        _ => subject == own.peer().subject && own.authority_hash() == state.hash,
    };
    for Registered { subject, holder, is_revoked } in certificates::read(access).await? {
        if !is_revoked
            && (holder.is_blocked || holder.rotations < state.rotations && !follows(subject))
        {
            let word = match state.rotations - holder.rotations.min(state.rotations) {
                _ if holder.is_blocked => "blocked",
                _ if holder.expires.is_some_and(|end| end < retention::now()) => "expired",
                ..=EARLIER_MAX => "outdated",
                _ => "locked out",
            };
            let known = machine(subject, &holder, word);
            // Who asks now decides whether to admit it, and not who has joined.
            let machine = found.remove(&subject).and_then(|of| of.machine).or(known.machine);
            found.insert(subject, MachineOut { machine, ..known });
        }
    }
    Ok(AuthorityOut {
        hash: state.hash.iter().map(|byte| format!("{byte:02x}")).collect(),
        expires: time(state.expires),
        rotations: state.rotations,
        rotating: state.phase.is_some(),
        machines: found.into_values().collect(),
    })
}

fn machines(all: &[MachineOut]) -> String {
    let mut rows = table::table(&["ROLE", "ID", "NAME", "MACHINE", "STATE"]);
    for one in all {
        rows.add_row([
            &one.role,
            &one.id,
            one.name.as_deref().unwrap_or("-"),
            one.machine.as_deref().unwrap_or("-"),
            &one.state,
        ]);
    }
    table::text(&rows)
}

fn page(out: &AuthorityOut) -> String {
    let further = if out.rotating { "; one is under way" } else { "" };
    let mut page = format!(
        "hash       {}\nexpires    {}\nrotations  {}{further}\n",
        out.hash, out.expires, out.rotations
    );
    if !out.machines.is_empty() {
        page += &format!("\n{}\n", machines(&out.machines));
        page += "An outdated machine works, but still trusts an earlier authority. A mount follows within two minutes.\n\
                 A blocked or unknown one is refused: see 'ministryctl certificate admit --help'.\n";
        if out.machines.iter().any(|of| of.state == "locked out") {
            page += "One that is locked out has missed too many rotations, and must join again with an empty folder.\n";
        }
    }
    page
}

/// `certificate admit`.
pub async fn admit(
    global: &Global,
    CertificateCommand::Admit { id, operator }: &CertificateCommand,
) -> Result<(), Failure> {
    let subject = match (id.parse::<ClientId>(), id.parse::<NodeId>(), operator) {
        (Ok(id), _, true) => Subject::Operator(id),
        (Ok(id), _, false) => Subject::Client(id),
        (_, Ok(id), false) => Subject::Node(id),
        _ => return Err(Failure::text(Kind::Usage, "the id of an operator has 32 digits")),
    };
    let mut access = global.access()?;
    let is_listed = |of: &MachineOut| of.id == *id && of.role == subject.role().name();
    let machines = describe(&mut access).await?.machines;
    if !machines.iter().any(is_listed) {
        if let Some(other) = machines.iter().find(|of| of.id == *id) {
            let advice = if *operator { "leave --operator out" } else { "add --operator" };
            return Err(Failure::text(
                Kind::Usage,
                format!("{id} has the role {}: {advice}", other.role),
            ));
        }
        eprintln!(
            "warning: 'ministryctl authority status' does not show {subject} as refused: check the id and --operator"
        );
    }
    authority::admit(&mut access, subject).await?;
    print(global, &serde_json::json!({ "admitted": id, "role": subject.role().name() }), |_| {
        format!("{subject} is admitted\n")
    })
}
