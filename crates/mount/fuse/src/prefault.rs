//! Prefaulting, so that the kernel can copy to and from a buffer without a page fault.
//!
//! Once a process has been killed, a page fault while it reads a request or writes a reply fails the request with
//! `EIO`. docs/design/takeover.md describes the experiments.

/// The smallest page size.
const PAGE: usize = 4096;

/// Writes to every page of `bytes` without changing the content. The pages of a new zeroed allocation are not present
/// until then.
pub(crate) fn touch_pages(bytes: &mut [u8]) {
    for page in bytes.chunks_mut(PAGE) {
        store(page, 0);
        // If the buffer is not page-aligned, each chunk ends in the next page.
        store(page, page.len() - 1);
    }
}

fn store(bytes: &mut [u8], at: usize) {
    bytes[at] = std::hint::black_box(bytes[at]);
}

#[cfg(test)]
mod tests {
    use super::{PAGE, touch_pages};

    /// Returns whether each page of a buffer is present in memory (bit 63 in proc_pid_pagemap(5)).
    fn present(bytes: &[u8]) -> Vec<bool> {
        use std::os::unix::fs::FileExt;
        let map = std::fs::File::open("/proc/self/pagemap").expect("the page map");
        let (start, page_size) = (bytes.as_ptr().addr(), process::page_size() as usize);
        let (first, last) = (start / page_size, (start + bytes.len() - 1) / page_size);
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
        // The allocation is larger than any freed before, so that it gets fresh pages.
        let mut reply = vec![0; 40 << 20];
        assert!(present(&reply).contains(&false), "there is nothing to prefault");
        touch_pages(&mut reply);
        assert!(present(&reply).iter().all(|there| *there));
    }
}
