//! Prefaulting: memory that the kernel can copy from and to without a page fault.
//!
//! A fault in the middle of reading a request or of writing a reply fails once the process is killed, and the request
//! then ends with `EIO`: docs/design/takeover.md has what was tried.

const PAGE: usize = 4096;

/// Makes each page of a reply's bytes one that this process has written: a page of a fresh zeroed allocation is not
/// there yet. The bytes stay what they are.
pub(crate) fn touch_pages(bytes: &mut [u8]) {
    for page in bytes.chunks_mut(PAGE) {
        store(page, 0);
        // Where the allocation does not begin at a page's start, a chunk ends in the next page.
        store(page, page.len() - 1);
    }
}

fn store(bytes: &mut [u8], at: usize) {
    bytes[at] = std::hint::black_box(bytes[at]);
}

#[cfg(test)]
mod tests {
    use super::{PAGE, touch_pages};

    /// Which pages of a range are in memory: bit 63 of their entries, see proc_pid_pagemap(5).
    fn present(bytes: &[u8]) -> Vec<bool> {
        use std::os::unix::fs::FileExt;
        let map = std::fs::File::open("/proc/self/pagemap").expect("the page map");
        let (first, last) = (bytes.as_ptr().addr() / PAGE, (bytes.as_ptr().addr() + bytes.len() - 1) / PAGE);
        let entry = |page: usize| {
            let mut entry = [0; 8];
            map.read_exact_at(&mut entry, page as u64 * 8).expect("an entry");
            u64::from_ne_bytes(entry) >> 63 == 1
        };
        (first..=last).map(entry).collect()
    }

    #[test]
    fn prefaulted_bytes_are_what_they_were() {
        for length in [0, 1, PAGE - 1, PAGE, PAGE + 1, 3 * PAGE + 7] {
            let before: Vec<u8> = (0..length).map(|at| at as u8).collect();
            let mut after = before.clone();
            touch_pages(&mut after);
            assert_eq!(before, after);
        }
    }

    #[test]
    fn pages_of_a_fresh_allocation_are_there_after_prefaulting() {
        // Greater than any that was freed before, so that it is new to the process.
        let mut reply = vec![0; 40 << 20];
        assert!(present(&reply).contains(&false), "there is nothing to prefault");
        touch_pages(&mut reply);
        assert!(present(&reply).iter().all(|there| *there));
    }
}
