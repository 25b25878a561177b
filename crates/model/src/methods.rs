//! The ways to change the size of a running guest.

pub(crate) mod hard_limit;
pub(crate) mod method;
pub(crate) mod method_state;
pub(crate) mod virtio_mem;
