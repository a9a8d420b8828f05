//! The requests of operators that begin, follow and cancel migrations.

use ministry_types::limits::SUSPECT_AFTER;
use ministry_types::migration::Migration;
use ministry_types::routing::{EndedMigration, MigrationEnd};
use ministry_types::{FileKind, MapVersion, MinistryId};
use ministry_wire::admin::{AdminError, MigrationPreview, MigrationProgress, MigrationRequest};
use ministry_wire::migration::SurveyRequest;
use tokio::time::timeout;

use super::{AdminService, refused};
use crate::clock::Clock;
use crate::government::{NewMigration, Order, OrderReply};
use crate::president::migrations::resolve;

impl AdminService {
    async fn checked(&self, request: MigrationRequest) -> Result<NewMigration, AdminError> {
        let roots = self.decide(|view| resolve(view, request.clone())).await?.roots;
        // A root that is not found may be too new for this read. If it is gone, nothing moves.
        let found = timeout(SUSPECT_AFTER, self.calls.attributes_of(roots)).await;
        if let Some(file) =
            found.unwrap_or_default().values().find(|one| one.kind != FileKind::Directory)
        {
            let (path, kind) = (request.path, file.kind);
            return Err(refused(format!("{path} is a {kind}: only a directory is allowed")));
        }
        // Another ministry may have been created meanwhile.
        self.decide(|view| resolve(view, request)).await
    }

    pub(super) async fn begin(&self, request: MigrationRequest) -> Result<Migration, AdminError> {
        let order = Order::BeginMigration(self.checked(request).await?);
        match self.order(order, &self.asked()).await? {
            OrderReply::Began(migration) => Ok(migration),
            _ => Err(AdminError::Unknown),
        }
    }

    pub(super) async fn preview(
        &self,
        request: MigrationRequest,
    ) -> Result<MigrationPreview, AdminError> {
        let NewMigration { source, target, members, roots, options, .. } =
            self.checked(request).await?;
        let government = self.log.government();
        let existing = government.ministries().get(&target);
        let minister = government.ministry(source).map_err(refused)?.minister;
        let minister =
            minister.ok_or_else(|| refused(format!("ministry {source} has no minister yet")))?;
        let request = SurveyRequest { source, target: None, roots, options };
        let survey = self.calls.survey(minister, request).await.map_err(|error| {
            refused(format!("ministry {source} cannot count the inodes now: {error}"))
        })?;
        let members = existing.map_or(members, |ministry| ministry.members.clone());
        Ok(MigrationPreview { source, target, members, survey })
    }

    pub(super) async fn cancel(&self, ministry: MinistryId) -> Result<EndedMigration, AdminError> {
        let running = self.decide(|view| {
            view.government.ministry(ministry)?;
            let running = view.government.migration_of(ministry).cloned();
            running.ok_or_else(|| format!("ministry {ministry} is not migrating"))
        });
        let running = running.await?;
        let migration = running.id;
        self.order(Order::EndMigration { migration, remainder: None }, &self.asked()).await?;
        let government = self.log.government();
        let ended = government.ended_migrations().find(|one| one.migration.id == migration);
        // The end of a chore is not recorded.
        let (end, time) = (MigrationEnd::Cancelled, self.log.clock.now());
        Ok(ended.cloned().unwrap_or(EndedMigration { migration: running, end, time }))
    }

    pub(super) async fn progress(&self, id: MapVersion) -> Result<MigrationProgress, AdminError> {
        self.check_president().await?;
        // A new president may not have applied the order yet.
        if self.log.map().borrow().version < id {
            self.log.group.linearize(SUSPECT_AFTER).await.map_err(|_| AdminError::NoPresident)?;
        }
        let government = self.log.government();
        if let Some(running) = government.migration(id) {
            return Ok(MigrationProgress::Running(running.clone()));
        }
        let ended = government.ended_migrations().find(|one| one.migration.id == id);
        ended.cloned().map(MigrationProgress::Ended).ok_or_else(|| {
            refused(format!("migration {id} is not known any more: look at 'ministryctl events'"))
        })
    }
}
