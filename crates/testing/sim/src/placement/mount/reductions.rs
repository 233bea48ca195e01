//! Compression, encryption and deduplication of a mount's new files.
//!
//! The real writer compresses and encrypts. A simulated mount has no `Vfs`, so it sends the commands of deduplication itself.

use namespace::{Answer, Command, ExtentRow, Fingerprint, PolicyChange, Reply};

use super::{File, Mount, READ_PATIENCE, whole};

impl Mount {
    /// Checks that a new file was compressed and encrypted, and deduplicates it.
    pub(super) async fn reduce(&self, file: File) {
        let ExtentRow { id, codec, plain_len, stored_len, .. } = file.row;
        let has_shrunk = codec.is_compressed() && stored_len < plain_len / 4 * 3;
        if !codec.is_encrypted() || has_shrunk != file.contents.is_compressible {
            return self
                .world
                .state()
                .violated(format!("a file was not reduced as its volume asks: {file:?}"));
        }
        self.world.state().count("files encrypted");
        if has_shrunk {
            self.world.state().count("files compressed");
        }
        let fingerprint = self.extents.fingerprint(&file.row, &file.contents.bytes());
        let older = self.intact(&file, &fingerprint).await;
        // Meanwhile the older extent may move or be freed.
        self.world.pause(0..100).await;
        self.world.driver().await;
        match older {
            Some(older) => self.switch(file, older),
            None => {
                let index = PolicyChange::Index(vec![(fingerprint, id)]);
                let reply = self.world.state().run(Command::Policy(id.volume, self.session.session, index));
                assert_eq!(reply, Reply::Done, "cannot index an extent");
            }
        }
    }

    /// The extent that the index has for the file's fingerprint, if it can be read.
    async fn intact(&self, file: &File, fingerprint: &Fingerprint) -> Option<ExtentRow> {
        let query = namespace::rows_of_fingerprints(self.session.volume, [fingerprint].into_iter());
        let Answer::Rows(rows) = self.world.state().query(&query) else { panic!("cannot read the index") };
        let (_, id) = namespace::fingerprinted(&rows).next()?;
        let row = self.world.state().extent_row(id)?;
        self.world.within(READ_PATIENCE, self.read(&File { row, ..*file })).await?.ok()?;
        Some(row)
    }

    /// Has the file use the older extent, unless either is gone.
    fn switch(&self, file: File, older: ExtentRow) {
        let mut state = self.world.state();
        let (from, to) = (whole(&file.row), whole(&older));
        let reply = self.call(&mut state, Command::Rewrite { ino: file.ino, from, extents: Vec::new(), to });
        let is_possible = state.model.files.contains_key(&file.key()) && state.model.is_mapped(older.id);
        if matches!(reply, Reply::Attr(_)) != is_possible {
            return state.violated(format!("the switch of {file:?} to extent {} gave {reply:?}", older.id));
        }
        if !is_possible {
            return state.count("deduplications overtaken by a deletion");
        }
        state.model.files.remove(&file.key());
        state.model.committed(File { row: older, ..file }).unwrap_or_else(|text| state.violated(text));
        state.count("files deduplicated");
        if older.codec.is_compressed() && state.model.copies(older.id).any(|(_, id)| id.kind.needed() == 4) {
            state.count("files in ec:4+2 with all three reductions");
        }
    }
}
