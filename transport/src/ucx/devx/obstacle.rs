//! Says why a connection on one of NVIDIA's cards takes the slower `rc_verbs`.

/// What keeps a connection on one of NVIDIA's cards from `rc_mlx5`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Obstacle {
    /// The context has no such transport.
    NoTransport,
    /// UCX cannot open a card with DEVX.
    Refused,
    /// The user has switched DEVX off.
    SwitchedOff,
    /// We have switched DEVX off, because an endpoint may have a lane besides RC.
    OtherLanes,
    /// The list of DEVX's objects lacks completion queues.
    NoObjects,
    /// That list is `auto`, and UCX prefers the first version of on-demand paging to DEVX.
    Paging,
    /// This side has no obstacle.
    Peer,
}

impl Obstacle {
    /// The cause, as a clause for users.
    pub fn why(self) -> &'static str {
        match self {
            Self::NoTransport => "UCX_TLS excludes rc_mlx5, or this UCX lacks its module",
            Self::Refused => "UCX gets no DEVX from the card's firmware or the kernel, or was built without it",
            Self::SwitchedOff => "UCX_IB_MLX5_DEVX switches DEVX off",
            Self::OtherLanes => "DEVX is off on ucx://, because it is unsafe beside other transports than RC",
            Self::NoObjects => {
                "UCX_IB_MLX5_DEVX_OBJECTS leaves DEVX no completion queues, as UCX's own ucx.conf does on Grace up to 1.20.0"
            }
            Self::Paging => {
                "with UCX_IB_MLX5_DEVX_OBJECTS=auto, as on Grace, UCX gives DEVX up for this card's on-demand paging"
            }
            Self::Peer => "the peer lacks DEVX or rc_mlx5",
        }
    }

    /// What a user can do about it.
    pub fn fix(self) -> &'static str {
        match self {
            Self::NoTransport => "unset UCX_TLS, or install a UCX that was built with mlx5",
            Self::Refused => {
                "install a UCX with DEVX, and update the firmware, the kernel and rdma-core; UCX_LOG_LEVEL=debug says which part is missing"
            }
            Self::SwitchedOff => "unset UCX_IB_MLX5_DEVX",
            Self::OtherLanes => "use auto://, or set UCX_TLS=rc on both sides",
            Self::NoObjects | Self::Paging => {
                "unless the process needs on-demand paging, set UCX_IB_MLX5_DEVX_OBJECTS=rcqp,rcsrq,dct,dcsrq,dci,cq \
                 and an empty UCX_REG_NONBLOCK_MEM_TYPES"
            }
            Self::Peer => "run ucrpc doctor on the peer",
        }
    }
}
