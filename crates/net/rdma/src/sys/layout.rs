//! Compares the declarations with the C headers, by compiling static assertions. It needs the package librdmacm-dev.

use std::mem::offset_of;
use std::process::Command;

use super::{
    CmEvent, CmId, CompletionChannel, ConnParam, Context, EventChannel, MemoryRegion, QpInitAttr,
    ReceiveRequest, Segment, SendRequest, WorkCompletion,
};

/// Pairs of a C expression and its value here, for fields. `field = path` gives a field's path in C, if that differs.
macro_rules! fields {
    ($($ours:ident $theirs:literal { $($field:ident $(= $path:literal)?),* })*) => {
        vec![$($((
            format!("offsetof(struct {}, {})", $theirs, [$($path,)? stringify!($field)][0]),
            offset_of!($ours, $field),
        )),*),*]
    };
}

macro_rules! constants {
    ($($name:ident),*) => { [$((stringify!($name).to_owned(), super::$name as usize)),*] };
}

#[test]
fn the_declarations_match_the_headers() {
    let mut facts = fields! {
        EventChannel "rdma_event_channel" { fd }
        CmId "rdma_cm_id" { verbs, channel, context, qp, source = "route.addr.src_storage" }
        ConnParam "rdma_conn_param" {
            private_data, private_data_len, responder_resources, initiator_depth, flow_control, retry_count,
            rnr_retry_count, srq, qp_num
        }
        CmEvent "rdma_cm_event" { id, listen_id, event, status, conn = "param.conn" }
        Context "ibv_context" {
            poll_cq = "ops.poll_cq", req_notify_cq = "ops.req_notify_cq", post_send = "ops.post_send",
            post_recv = "ops.post_recv"
        }
        CompletionChannel "ibv_comp_channel" { fd }
        MemoryRegion "ibv_mr" { lkey }
        QpInitAttr "ibv_qp_init_attr" {
            qp_context, send_cq, recv_cq, srq, max_send_wr = "cap.max_send_wr", max_recv_wr = "cap.max_recv_wr",
            max_send_sge = "cap.max_send_sge", max_recv_sge = "cap.max_recv_sge",
            max_inline_data = "cap.max_inline_data", qp_type, sq_sig_all
        }
        Segment "ibv_sge" { addr, length, lkey }
        SendRequest "ibv_send_wr" { wr_id, next, sg_list, num_sge, opcode, send_flags }
        ReceiveRequest "ibv_recv_wr" { wr_id, next, sg_list, num_sge }
        WorkCompletion "ibv_wc" { wr_id, status, byte_len }
    };
    let allocated_here = [
        ("rdma_conn_param", size_of::<ConnParam>()),
        ("ibv_qp_init_attr", size_of::<QpInitAttr>()),
        ("ibv_sge", size_of::<Segment>()),
        ("ibv_send_wr", size_of::<SendRequest>()),
        ("ibv_recv_wr", size_of::<ReceiveRequest>()),
        ("ibv_wc", size_of::<WorkCompletion>()),
    ];
    facts.extend(allocated_here.map(|(name, size)| (format!("sizeof(struct {name})"), size)));
    facts.extend(constants!(
        RDMA_PS_TCP,
        IBV_QPT_RC,
        IBV_ACCESS_LOCAL_WRITE,
        IBV_WR_SEND,
        IBV_SEND_SIGNALED,
        IBV_WC_SUCCESS,
        RDMA_CM_EVENT_ADDR_RESOLVED,
        RDMA_CM_EVENT_ROUTE_RESOLVED,
        RDMA_CM_EVENT_CONNECT_REQUEST,
        RDMA_CM_EVENT_REJECTED,
        RDMA_CM_EVENT_ESTABLISHED
    ));
    let mut source = String::from("#include <stddef.h>\n#include <rdma/rdma_cma.h>\n");
    for (expression, value) in facts {
        source += &format!("_Static_assert({expression} == {value}, \"{expression} is not {value}\");\n");
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("layout.c");
    std::fs::write(&file, source).unwrap();
    let compiled = Command::new("cc").arg("-fsyntax-only").arg(&file).output().unwrap();
    assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));
}
