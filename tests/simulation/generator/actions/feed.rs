//! Replays the change feed. Each name must go through the same states as in the model, so the replay gives the tree.

use ministry_client::{EventKind, WatchError, WatchEvent, WatchOptions};

use crate::generator::model::NAMES;
use crate::generator::stage::{Actor, Stage, client_id};
use crate::trace;

/// Returns the next events about names, at least so many.
fn read(stage: &mut Stage<'_>, count: usize) -> Option<Vec<WatchEvent>> {
    let top = stage.model.top;
    let options = stage.cursor.take().into_iter().fold(WatchOptions::tree(), WatchOptions::after);
    let outcome = stage.must(Actor::OPERATOR, |client, me| async move {
        let read = async {
            let (mut watch, mut events) = (client.watch(&me, top, options).await?, Vec::new());
            loop {
                let event = match watch.try_next() {
                    Some(event) => event,
                    None if events.len() < count => watch.next().await?,
                    None => return Ok::<_, WatchError>((events, watch.cursor())),
                };
                trace::note(format_args!("{event:?}"));
                if !matches!(event.kind, EventKind::Modified | EventKind::Attributes) {
                    events.push(event);
                }
            }
        };
        Ok(read.await)
    })?;
    stage.same("the error of the watch", outcome.as_ref().err(), None)?;
    let (events, cursor) = outcome.ok()?;
    stage.cursor = Some(cursor);
    Some(events)
}

pub fn begin(stage: &mut Stage<'_>) -> Option<()> {
    read(stage, 0).map(drop)
}

pub fn watch(stage: &mut Stage<'_>) -> Option<()> {
    (stage.cursor.is_some() && !stage.model.untold.is_empty()).then(|| catch_up(stage))?
}

pub fn catch_up(stage: &mut Stage<'_>) -> Option<()> {
    while stage.cursor.is_some() && !stage.model.untold.is_empty() {
        let events = read(stage, 1);
        stage.require(events.is_some(), format_args!("the feed lacks {:?}", stage.model.untold))?;
        for event in events? {
            let name = NAMES.into_iter().find(|name| event.path.ends_with(name.as_bytes()));
            let untold = name.and_then(|name| stage.model.untold.get_mut(&(event.parent, name)));
            let expected = untold.and_then(|states| states.pop_front());
            let exists = matches!(event.kind, EventKind::Created | EventKind::MovedTo);
            let found = Some(exists.then_some(event.inode));
            stage.same(&format!("the name of {event:?}"), found, expected)?;
            if let Some((mount, uid)) =
                stage.model.creators.remove(&((event.parent, name?), event.inode))
            {
                let author = event.author.map(|of| (of.client, of.uid));
                stage.same(
                    &format!("the author of {event:?}"),
                    author,
                    Some((Some(client_id(mount)), uid)),
                )?;
            }
        }
        stage.model.untold.retain(|_, states| !states.is_empty());
    }
    Some(())
}
