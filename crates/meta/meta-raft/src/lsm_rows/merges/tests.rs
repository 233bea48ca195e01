use super::Levels;

const MIB: u64 = 1 << 20;

#[test]
fn deep_levels_come_into_use_as_the_last_one_grows() {
    for (last, first) in
        [(0, 6), (256 * MIB, 6), (257 * MIB, 5), (3_000 * MIB, 4), (30_000 * MIB, 3), (1 << 50, 3)]
    {
        assert_eq!(Levels([0, 0, 0, 0, 0, 0, last]).first_deep(), first, "{last}");
    }
    assert_eq!(Levels([0, 0, 0, 0, 1, 0, MIB]).first_deep(), 4, "a merge must not pass a level with rows");
}

#[test]
fn a_small_flush_is_merged_with_little_in_a_store_of_any_size() {
    for last in [0, MIB, 100 * MIB, 100_000 * MIB] {
        let bytes = Levels([20_000, 0, 0, 0, 0, 0, last]).merge_down(0, false).bytes;
        assert_eq!(bytes, 20_000 + super::MANIFEST_BYTES, "{last}");
    }
}
