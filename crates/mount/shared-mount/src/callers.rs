//! The inspection of the threads that wait for replies.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use vfs::{Call, Ctx, Stack, Threads};

use crate::mount::SharedMount;

/// How many times, and at what interval, a caller is inspected that gets no processor time.
const LOOKS: u32 = 30_000;
pub(crate) const LOOK: Duration = Duration::from_millis(1);

impl SharedMount {
    pub(crate) fn threads(&self) -> Option<&Arc<dyn Threads>> {
        self.lifetimes.wakeups.threads.as_ref()
    }

    /// The call of a request's thread, if that is visible. It may not have gone to sleep yet.
    pub(crate) fn call_now(&self, ctx: Ctx) -> Option<Call> {
        self.threads()?.call(ctx.pid)
    }

    /// Like [`SharedMount::call_now`], but waits for the thread to go to sleep. One that keeps running is not waiting for this
    /// request, which may be its read-ahead.
    pub(crate) async fn call_of(&self, ctx: Ctx) -> Option<Call> {
        let mut first_cpu = None;
        for _ in 0..LOOKS {
            let call = self.call_now(ctx)?;
            if call != Call::Running {
                return Some(call);
            }
            let state = self.threads()?.state(ctx.pid)?;
            if state.has_woken(*first_cpu.get_or_insert(state.cpu)) {
                return self.call_now(ctx);
            }
            sleep(LOOK).await;
        }
        Some(Call::Running)
    }

    /// The stack of a request's thread, once it sleeps. That of a running thread may show an earlier call.
    pub(crate) async fn stack_of(&self, ctx: Ctx) -> Stack {
        match (self.call_of(ctx).await, self.threads()) {
            (Some(call), Some(threads)) if call != Call::Running => threads.stack(ctx.pid),
            _ => Stack::default(),
        }
    }
}
