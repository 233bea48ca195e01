//! What the volumes send to this leader's log, and what their mounts should do about it.
//!
//! The intent log has a rate limit for all volumes together. Each intent adds to its volume's debt, and the rate pays the debts off
//! in equal parts, where what one volume does not need goes to the others. So a volume within an equal share has no lasting debt,
//! and keeps the intent log however much the others send.

use std::collections::BTreeMap;
use std::time::Duration;

use budget::Contention;
use namespace::Envelope;
use types::VolumeId;

/// Bytes of intents per second for each thread of the service.
const INTENT_RATE_PER_THREAD: u64 = 16 << 20;

/// The bytes of intents per second that all volumes together may send.
pub fn intent_rate() -> u64 {
    INTENT_RATE_PER_THREAD * budget::sizing().threads as u64
}

pub(crate) struct Traffic {
    contention: Contention,
    intent_rate: u64,
    debts: BTreeMap<VolumeId, Debt>,
    paid: Duration,
}

#[derive(Default)]
struct Debt {
    bytes: u64,
    /// Whether it exceeded one second of the volume's share after the last payment.
    is_excessive: bool,
}

impl Traffic {
    pub(crate) fn new(intent_rate: u64) -> Traffic {
        let contention = Contention::new();
        Traffic { contention, intent_rate, debts: BTreeMap::new(), paid: Duration::ZERO }
    }

    /// Notes a command. Only those of mounts count.
    pub(crate) fn note(&mut self, envelope: &Envelope, now: Duration) {
        if let Some(slot) = envelope.slot {
            self.add(slot.volume, envelope.command.intent_bytes(), now);
        }
    }

    fn add(&mut self, volume: VolumeId, intent_bytes: u64, now: Duration) {
        self.contention.note(volume, now);
        if intent_bytes > 0 {
            self.debts.entry(volume).or_default().bytes += intent_bytes;
        }
    }

    /// Pays off debts for the time since the last call.
    pub(crate) fn tick(&mut self, now: Duration) {
        let elapsed = now.saturating_sub(std::mem::replace(&mut self.paid, now));
        let mut left = (self.intent_rate as f64 * elapsed.as_secs_f64()) as u64;
        let mut debts: Vec<&mut Debt> = self.debts.values_mut().collect();
        debts.sort_by_key(|debt| debt.bytes);
        for (debtors, debt) in (1..=debts.len() as u64).rev().zip(debts) {
            let payment = debt.bytes.min(left / debtors);
            debt.bytes -= payment;
            left -= payment;
        }
        self.debts.retain(|_, debt| debt.bytes > 0);
        let share = self.intent_rate / self.debts.len().max(1) as u64;
        self.debts.values_mut().for_each(|debt| debt.is_excessive = debt.bytes > share);
    }

    /// Whether the mounts of other volumes are sending commands.
    pub(crate) fn is_contended(&self, volume: VolumeId, now: Duration) -> bool {
        self.contention.has_others(volume, now)
    }

    /// Whether the volume's mounts should flush their synced writes instead of logging them.
    pub(crate) fn pauses_intents(&self, volume: VolumeId) -> bool {
        self.debts.get(&volume).is_some_and(|debt| debt.is_excessive)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use types::VolumeId;

    use super::Traffic;

    /// Volumes try to send these bytes in each of 100 seconds, and follow the advice. Returns the average that each has sent.
    fn sent<const N: usize>(wanted: [u64; N]) -> [u64; N] {
        let (mut traffic, mut sent) = (Traffic::new(1000), [0; N]);
        for now in (1..=100).map(Duration::from_secs) {
            for (volume, (wanted, sent)) in (1..).map(VolumeId).zip(wanted.iter().zip(&mut sent)) {
                let bytes = if traffic.pauses_intents(volume) { 0 } else { *wanted };
                traffic.add(volume, bytes, now);
                *sent += bytes;
            }
            traffic.tick(now);
            assert_eq!(traffic.is_contended(VolumeId(1), now), N > 1);
        }
        traffic.tick(Duration::from_secs(200));
        assert!(traffic.debts.is_empty() && !traffic.is_contended(VolumeId(1), Duration::from_secs(200)));
        sent.map(|sum| sum / 100)
    }

    #[test]
    fn only_volumes_above_an_equal_share_lose_the_intent_log() {
        assert_eq!((sent([1000]), sent([900, 100])), ([1000], [900, 100]));
        let [modest, large, huge] = sent([300, 600, 3000]);
        assert_eq!(modest, 300);
        assert!(large.abs_diff(350) <= 40 && huge.abs_diff(350) <= 40, "{large} and {huge}");
    }
}
