//! Leaves large attachments at the client until a handler asks for them.

use std::sync::{Arc, Weak};

use rustc_hash::FxHashSet;
use ucrpc_transport::{Announcement, Planner, RecvPlan};

use crate::server::shared::ServerInner;
use crate::wire::{Step, parse, plain::peek_names};

/// Plans the attachments of methods that receive them on demand.
pub(crate) struct OnDemand {
    /// The transport keeps a connection's planner beyond the server's end, and that must not keep the services.
    server: Weak<ServerInner>,
    /// The names of the other declared methods, whose heads then need no decoding here.
    at_once: FxHashSet<[&'static [u8]; 2]>,
    /// The application's own planner. It decides about everything else.
    otherwise: Option<Arc<dyn Planner>>,
}

impl OnDemand {
    pub(crate) fn new(server: &Arc<ServerInner>, otherwise: Option<Arc<dyn Planner>>) -> Self {
        let others = server.methods.all.iter().filter(|called| !server.is_on_demand(**called));
        let at_once =
            others.filter_map(|called| Some([called.service.name, called.declared()?.name].map(str::as_bytes)));
        Self { server: Arc::downgrade(server), at_once: at_once.collect(), otherwise }
    }

    fn can_wait(&self, announced: &Announcement<'_>) -> bool {
        if peek_names(announced.head).is_some_and(|names| self.at_once.contains(&names)) {
            return false;
        }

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
