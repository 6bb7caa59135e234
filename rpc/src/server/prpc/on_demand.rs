//! Leaves large attachments at the client until a handler asks for them.

use std::sync::{Arc, Weak};

use ucrpc_transport::{Announcement, Planner, RecvPlan};

use crate::server::shared::ServerInner;
use crate::wire::{Step, parse};

/// Plans the attachments of methods that receive them on demand.
pub(crate) struct OnDemand {
    /// The transport keeps a connection's planner beyond the server's end, and that must not keep the services.
    server: Weak<ServerInner>,
    /// The application's own planner. It decides about everything else.
    otherwise: Option<Arc<dyn Planner>>,
}

impl OnDemand {
    pub(crate) fn new(server: &Arc<ServerInner>, otherwise: Option<Arc<dyn Planner>>) -> Self {
        Self { server: Arc::downgrade(server), otherwise }
    }

    fn can_wait(&self, announced: &Announcement<'_>) -> bool {
        let Some(server) = self.server.upgrade() else { return false };
        let Ok(Step::Prpc(prpc)) = parse(announced.head, &server.limits) else { return false };
        let Some(request) = prpc.meta.request else { return false };
        // The client may have cut the frame elsewhere, and a checksum needs the whole attachment first.
        prpc.layout.head_len() == announced.head.len()
            && u64::from(prpc.layout.body_len) == announced.body_len
            && !prpc.meta.checksum_with_attachment
            && server
                .find(request.service_name, request.method_name)
                .is_ok_and(|method| server.is_on_demand(method.called))
    }
}

impl Planner for OnDemand {
    /// Short bodies need no plan.
    fn is_idle(&self) -> bool {
        self.otherwise.as_ref().is_none_or(|planner| planner.is_idle())
    }

    fn plan(&self, announced: &Announcement<'_>) -> RecvPlan {
        match &self.otherwise {
            _ if self.can_wait(announced) => RecvPlan::Later,
            Some(planner) => planner.plan(announced),
            None => RecvPlan::Pool,
        }
    }
}
