//! Whether a charge may grow. [`decide`] is a pure function of the pool's limits and of what the other charges hold.

/// The upper limit of [`Limits::small_charge_bytes`], however large the pool.
const SMALL_CHARGE_BYTES_MAX: usize = 2 << 20;
/// At least this many small charges fit into the fifth of the pool that is left to them.
const SMALL_CHARGES_MIN: usize = 32;

/// What a charge is for. The purpose says how long a charge may last, and so how much of the pool such charges may
/// take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Requests, and the data built for them. They may take the whole pool.
    Request,
    /// Replies, downloads, messages and events that clients haven't read yet. They may take half of the pool.
    Unread,
    /// The buffers and subscriptions of connections. They have a limit of their own.
    Connection,
    /// A long answer on its short way from a shard to a gateway or to another node.
    Answer,
    /// A long message from another node, while it is handled. It can't be refused any more.
    PeerMessage,
}

/// The counter that includes a charge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Account {
    SmallRequests,
    LargeRequests,
    /// Large requests that have grown while a reply [claimed](super::Charge::claim) room.
    RequestsBehindClaim,
    Unread,
    Connections,
    Answers,
    PeerMessages,
    Overdrafts,
}

pub(super) const PURPOSES: usize = Purpose::PeerMessage as usize + 1;
pub(super) const ACCOUNTS: usize = Account::Overdrafts as usize + 1;

/// How far charges may fill a pool, in bytes. A node publishes new limits after each measurement of its memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The size of the pool without a loan. It never changes.
    pub fixed: usize,
    /// A small charge is granted if all charges together stay below this. It is the pool's size at the moment.
    pub small: usize,
    /// The same for a large charge.
    pub large: usize,
    /// The limit for the charges of connections alone.
    pub connections: usize,
    /// The size of the pool once all requests have ended. It tells a charge that can wait from one that never fits.
    pub at_rest: usize,
    /// How far an overdraft may fill the pool. Zero if the process is near the limit of its container.
    pub overdraft: usize,
}

/// What the charges of a pool hold, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) accounts: [usize; ACCOUNTS],
    /// What a reply waits for. See [`Charge::claim`](super::Charge::claim).
    pub(super) claimed: usize,
    /// The part of the unread replies that is reserved for answers which haven't arrived yet.
    pub(super) awaited: usize,
    /// Long replies that a process near its limit has just freed. The next reply may be built on another thread, beside
    /// their pages.
    pub(super) lingering: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Grant,
    /// Other charges use the memory.
    Wait,
    /// The charge wouldn't fit even into the empty pool.
    Refuse,
}

/// Whether a charge in `account` may have `bytes`, beside the `others`.
#[inline]
pub(super) fn decide(limits: &Limits, others: &Usage, account: Account, bytes: usize) -> Decision {
    let is_small = bytes <= limits.small_charge_bytes();
    let of_account = others.of(account).saturating_add(bytes);
    let total = others.counted(limits).saturating_add(bytes);
    // Small charges ignore overdrafts, or one long command would stop all short replies.
    let with_overdrafts = total.saturating_add(others.of(Account::Overdrafts));
    let fits_pool = if is_small { total <= limits.small } else { with_overdrafts <= large_limit(limits, others) };
    let fits_share = |share: usize| of_account <= if is_small { share } else { without_fifth(share) };
    // Forced charges and a loan that has ended can leave the pool overfull. Some small charges are granted even then.
    let is_assured = |divisor: usize| is_small && of_account <= limits.fixed / divisor;
    let is_granted = match account {
        Account::SmallRequests => fits_pool || is_assured(5),
        Account::LargeRequests | Account::PeerMessages => fits_pool,
        // These leave the claimed room free once the older requests have ended. Until then they may use what is free.
        Account::RequestsBehindClaim => {
            let later = others.beside_large_requests(limits) + others.claimed;
            fits_pool && of_account.saturating_add(later) <= large_limit(limits, others)
        }
        Account::Unread => fits_pool && fits_share(limits.share(Purpose::Unread)),
        Account::Connections => (fits_pool || is_assured(10)) && fits_share(limits.connections),
        // An awaited answer has its room already. Reservations that fill the pool must not keep out their own answers.
        Account::Answers => fits_pool || is_assured(10) || of_account <= others.awaited,
        Account::Overdrafts => fits_pool || with_overdrafts <= limits.overdraft,
    };
    if is_granted {
        Decision::Grant
    } else if bytes <= limits.charge_bytes_max(account.purpose()) {
        Decision::Wait
    } else {
        Decision::Refuse
    }
}

/// Whether an unread reply of `bytes` may claim room: only if large requests are all that it waits for. A huge reply may
/// not, because its claim would stop the growth of the uploads that it waits for.
pub(super) fn may_claim(limits: &Limits, others: &Usage, bytes: usize) -> bool {
    let mut later = *others;
    later.accounts[Account::LargeRequests as usize] = 0;
    later.accounts[Account::RequestsBehindClaim as usize] = 0;
    bytes <= limits.large_min() && decide(limits, &later, Account::Unread, bytes) == Decision::Grant
}

/// Whether a charge can never reach `bytes` while other charges that wait to grow hold `waiting_bytes`.
pub(super) fn is_deadlocked(limits: &Limits, usage: &Usage, waiting_bytes: usize, bytes: usize) -> bool {
    let limit = if bytes <= limits.small_charge_bytes() { limits.small } else { limits.large };
    // Connections that leave less room than a full node has are about to be recalled.
    waiting_bytes + bytes > limit.saturating_sub(usage.counted_connections(limits)).max(limits.large_min())
}

fn large_limit(limits: &Limits, usage: &Usage) -> usize {
    if limits.is_short() { limits.large.saturating_sub(usage.lingering) } else { limits.large }
}

pub(super) const fn without_fifth(bytes: usize) -> usize {
    bytes - bytes / 5
}

impl Account {
    /// The account of a charge of `bytes`, which isn't an overdraft.
    #[inline]
    pub(super) const fn of(purpose: Purpose, bytes: usize, small_charge_bytes: usize, is_behind_claim: bool) -> Self {
        match purpose {
            Purpose::Request if bytes <= small_charge_bytes => Self::SmallRequests,
            Purpose::Request if is_behind_claim => Self::RequestsBehindClaim,
            Purpose::Request => Self::LargeRequests,
            Purpose::Unread => Self::Unread,
            Purpose::Connection => Self::Connections,
            Purpose::Answer => Self::Answers,
            Purpose::PeerMessage => Self::PeerMessages,
        }
    }

    /// The purpose whose largest size applies.
    const fn purpose(self) -> Purpose {
        match self {
            Self::SmallRequests | Self::LargeRequests | Self::RequestsBehindClaim => Purpose::Request,
            Self::Unread => Purpose::Unread,
            Self::Connections => Purpose::Connection,
            Self::Answers | Self::Overdrafts => Purpose::Answer,
            Self::PeerMessages => Purpose::PeerMessage,
        }
    }
}

impl Limits {
    /// The limits of a pool of `fixed` bytes that has borrowed nothing, in a process with ample room.
    #[must_use]
    pub const fn without_loan(fixed: usize) -> Self {
        Self {
            fixed,
            small: fixed,
            large: without_fifth(fixed),
            connections: fixed / 5 * 2,
            at_rest: fixed,
            overdraft: fixed.saturating_mul(2),
        }
    }

    /// These limits in a process that is near the limit of its container, and has no connections.
    #[must_use]
    pub const fn when_short(self) -> Self {
        Self { large: self.large_min(), overdraft: 0, ..self }
    }

    /// What large charges get beside the connections, however short the process is. With nothing, a queue of large jobs
    /// couldn't drain.
    #[must_use]
    pub const fn large_min(&self) -> usize {
        self.fixed / 3
    }

    pub(super) const fn is_short(&self) -> bool {
        self.overdraft == 0
    }

    /// Charges up to this size are small.
    #[inline]
    pub(super) fn small_charge_bytes(&self) -> usize {
        (self.fixed / (5 * SMALL_CHARGES_MIN)).min(SMALL_CHARGE_BYTES_MAX)
    }

    /// The most that all charges for `purpose` may take.
    pub(super) const fn share(&self, purpose: Purpose) -> usize {
        match purpose {
            Purpose::Request | Purpose::Answer | Purpose::PeerMessage => self.at_rest,
            Purpose::Unread => self.at_rest / 2,
            Purpose::Connection => self.connections,
        }
    }

    /// The largest charge for `purpose`.
    pub(super) const fn charge_bytes_max(&self, purpose: Purpose) -> usize {
        match purpose {
            // One long answer at a time may exceed the pool, so it needn't leave the fifth either.
            Purpose::Answer => self.at_rest,
            _ => without_fifth(self.share(purpose)),
        }
    }
}

impl Usage {
    pub(super) const fn of(&self, account: Account) -> usize {
        self.accounts[account as usize]
    }

    /// What counts against the limits. Connections beyond theirs keep out no request: they are closed when their memory
    /// is needed.
    #[inline]
    pub(super) fn counted(&self, limits: &Limits) -> usize {
        self.beside_large_requests(limits) + self.of(Account::LargeRequests) + self.of(Account::RequestsBehindClaim)
    }

    pub(super) fn counted_connections(&self, limits: &Limits) -> usize {
        self.of(Account::Connections).min(limits.connections)
    }

    #[inline]
    fn beside_large_requests(&self, limits: &Limits) -> usize {
        self.of(Account::SmallRequests)
            + self.of(Account::Unread)
            + self.of(Account::Answers)
            + self.of(Account::PeerMessages)
            + self.counted_connections(limits)
    }
}

#[cfg(test)]
mod tests {
    use super::Account::{Answers, Connections, LargeRequests, Overdrafts, RequestsBehindClaim, SmallRequests, Unread};
    use super::Decision::{Grant, Refuse, Wait};
    use super::*;

    const MIB: usize = 1 << 20;
    const SMALL: usize = MIB / 4;
    const PLAIN: Limits = Limits::without_loan(40 * MIB);
    const SHORT: Limits = PLAIN.when_short();
    /// The process has no room for its loan at the moment.
    const LENT: Limits = Limits { at_rest: 160 * MIB, ..PLAIN };
    const FRAGMENTED: Limits = Limits { large: 20 * MIB, overdraft: 20 * MIB, ..PLAIN };

    fn holding(mebibytes: &[(Account, usize)]) -> Usage {
        let mut usage = Usage::default();
        for (account, held) in mebibytes {
            usage.accounts[*account as usize] = held * MIB;
        }
        usage
    }

    #[test]
    fn each_rule_grants_up_to_its_limit_and_no_byte_more() {
        let uploads = holding(&[(LargeRequests, 28)]);
        let behind_claim = |older: usize, newer: usize| Usage {
            claimed: 10 * MIB,
            ..holding(&[(LargeRequests, older), (RequestsBehindClaim, newer)])
        };
        let lingering = Usage { lingering: 12 * MIB, ..Usage::default() };
        let awaiting = Usage { awaited: 12 * MIB, ..holding(&[(Unread, 12), (Answers, 8)]) };
        // The rule, the limits, the other charges, the largest charge that is granted, and the decision on a byte more.
        let table = [
            ("large charges leave a fifth", PLAIN, holding(&[]), LargeRequests, 32 * MIB, Refuse),
            ("they wait for each other", PLAIN, uploads, LargeRequests, 4 * MIB, Wait),
            ("and for a loan", LENT, holding(&[]), LargeRequests, 32 * MIB, Wait),
            ("a fragmented process has less", FRAGMENTED, holding(&[]), LargeRequests, 20 * MIB, Wait),
            ("a short one has a third", SHORT, holding(&[]), LargeRequests, 40 * MIB / 3, Wait),
            ("less what it has just freed", SHORT, lingering, Unread, 40 * MIB / 3 - 12 * MIB, Wait),
            ("which only counts there", PLAIN, lingering, LargeRequests, 32 * MIB, Refuse),
            ("unread replies have half", PLAIN, holding(&[]), Unread, 16 * MIB, Refuse),
            ("and fit into the pool", PLAIN, uploads, Unread, 4 * MIB, Wait),
            ("excess connections don't count", PLAIN, holding(&[(Connections, 48)]), LargeRequests, 16 * MIB, Wait),
            ("a claim leaves free room usable", PLAIN, behind_claim(28, 0), RequestsBehindClaim, 4 * MIB, Wait),
            ("but not the room that it needs", PLAIN, behind_claim(0, 20), RequestsBehindClaim, 2 * MIB, Wait),
            ("an awaited answer has its room", SHORT, awaiting, Answers, 4 * MIB, Wait),
            ("an overdraft exceeds the pool", PLAIN, holding(&[(Unread, 60)]), Overdrafts, 20 * MIB, Wait),
            ("but not the process's room", FRAGMENTED, holding(&[(Unread, 15)]), Overdrafts, 5 * MIB, Wait),
            ("in a short one only its share", SHORT, holding(&[]), Overdrafts, 40 * MIB / 3, Wait),
            ("overdrafts keep out large charges", PLAIN, holding(&[(Overdrafts, 30)]), LargeRequests, 2 * MIB, Wait),
        ];
        for (rule, limits, others, account, bytes, beyond) in table {
            let decisions = [bytes, bytes + 1].map(|bytes| decide(&limits, &others, account, bytes));
            assert_eq!(decisions, [Grant, beyond], "{rule}");
        }
    }

    #[test]
    fn small_charges_get_their_part_whatever_others_hold() {
        // The other charges, and how many mebibytes of small charges are granted beside them.
        let table = [
            (holding(&[]), SmallRequests, 40),
            (holding(&[]), Unread, 20),
            (holding(&[]), Connections, 16),
            (holding(&[(LargeRequests, 32)]), SmallRequests, 8),
            (holding(&[(LargeRequests, 32), (Overdrafts, 40)]), Unread, 8),
            (holding(&[(LargeRequests, 100)]), SmallRequests, 8),
            (holding(&[(LargeRequests, 100)]), Unread, 0),
            (holding(&[(Unread, 60)]), SmallRequests, 8),
            (holding(&[(Unread, 60)]), Connections, 4),
            (holding(&[(Unread, 60)]), Answers, 4),
        ];
        for (others, account, mebibytes) in table {
            for limits in [PLAIN, SHORT] {
                let mut usage = others;
                while decide(&limits, &usage, account, SMALL) == Grant {
                    usage.accounts[account as usize] += SMALL;
                }
                assert_eq!(usage.of(account), mebibytes * MIB, "{account:?} beside {others:?}");
            }
        }
    }

    #[test]
    fn a_reply_claims_room_only_if_it_waits_for_requests_and_is_not_huge() {
        let uploads = holding(&[(LargeRequests, 30)]);
        assert!(may_claim(&PLAIN, &uploads, 10 * MIB));
        assert!(!may_claim(&PLAIN, &uploads, 14 * MIB));
        assert!(!may_claim(&PLAIN, &holding(&[(Unread, 14)]), 4 * MIB));
    }
}
