//! The ways to transfer an amount, to read all accounts in one step, and to compare the store with the journal.

use jumpgate_types::base::Rng;

use super::journal::{Outcome, Transfer};
use super::redis::{Failure, Redis, Reply};
use super::{ACCOUNTS, Bank};
use crate::processes::until;

const TRANSFER: &str = "redis.call('DECRBY', KEYS[1], ARGV[1]) redis.call('INCRBY', KEYS[2], ARGV[1]) \
                        redis.call('INCR', KEYS[3]) return redis.call('INCR', KEYS[4])";
const READ_ALL: &str = "local all = {} for i, key in ipairs(KEYS) do all[i] = redis.call('GET', key) end return all";
const PIPELINE_MAX: u64 = 6;
/// Receipts that are read with one command.
const RECEIPTS_AT_ONCE: usize = 1000;

/// How a transfer is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    Eval,
    /// Of a script that no `EVAL` sends.
    EvalSha,
    Multi,
}

/// How all accounts are read in one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audit {
    Script,
    /// The only way that never gives old values.
    MultiWithWrite,
    Multi,
    Mget,
}

impl Transfer {
    fn draw(rng: &mut Rng) -> Self {
        let from = rng.below(ACCOUNTS as u64) as usize;
        let to = (from + 1 + rng.below(ACCOUNTS as u64 - 1) as usize) % ACCOUNTS;
        Self { from, to, amount: 1 + rng.below(1000) as i64 }
    }
}

impl Bank {
    /// Loads the script for [`Method::EvalSha`].
    pub fn load_script(&self, redis: &mut Redis) -> Result<(), Failure> {
        match redis.ask(&["SCRIPT", "LOAD", &format!("{TRANSFER} -- only loaded")])? {
            Reply::Text(digest) => self.ledger().digest = digest,
            other => return Err(Failure::Other(format!("{other:?} is no digest"))),
        }
        Ok(())
    }

    /// One transfer or a pipeline of them, in any way.
    pub(super) fn transfer_somehow(&self, redis: &mut Redis, tag: &str, rng: &mut Rng) -> Result<(), Failure> {
        let count = match rng.below(5) {
            0 => return self.transfer_watching(redis, tag, Transfer::draw(rng)),
            1 => 2 + rng.below(PIPELINE_MAX - 1),
            _ => 1,
        };
        let draw = |_| ([Method::Eval, Method::EvalSha, Method::Multi][rng.below(3) as usize], Transfer::draw(rng));
        match self.transfer(redis, tag, &(0..count).map(draw).collect::<Vec<_>>()) {
            Err(Failure::NoScript) if !self.has_level_three() => self.load_script(redis),
            result => result,
        }
    }

    /// Sends the transfers as one pipeline. Returns the first failure.
    pub fn transfer(&self, redis: &mut Redis, tag: &str, transfers: &[(Method, Transfer)]) -> Result<(), Failure> {
        let is_ordered = self.has_level_three();
        let digest = self.ledger().digest.clone();
        let (mut commands, mut sent) = (Vec::<Vec<String>>::new(), Vec::new());
        for &(method, transfer) in transfers {
            let (number, [from, to, receipt, serial]) = self.enter(tag, transfer);
            let (mut add, amount) = (
                |args: &[&str]| commands.push(args.iter().map(|&arg| arg.to_owned()).collect()),
                transfer.amount.to_string(),
            );
            match method {
                Method::Eval => add(&["EVAL", TRANSFER, "4", &from, &to, &receipt, &serial, &amount]),
                Method::EvalSha => add(&["EVALSHA", &digest, "4", &from, &to, &receipt, &serial, &amount]),
                Method::Multi => {
                    add(&["MULTI"]);
                    add(&["DECRBY", &from, &amount]);
                    add(&["INCRBY", &to, &amount]);
                    add(&["INCR", &receipt]);
                    add(&["INCR", &serial]);
                    add(&["EXEC"]);
                }
            }
            sent.push((method, number, commands.len() - 1));
        }
        let (answers, mut serials) = (redis.pipeline(&commands), Vec::new());
        for &(method, number, last) in &sent {
            let kind = match method {
                _ if sent.len() > 1 => "transfers in pipelines",
                Method::Eval => "transfers by EVAL",
                Method::EvalSha => "transfers by EVALSHA",
                Method::Multi => "transfers by MULTI",
            };
            self.settle(tag, number, &answers[last], kind);
            serials.extend(answers[last].as_ref().ok().and_then(|reply| reply.numbers().ok()?.pop()));
        }
        if is_ordered && !serials.is_sorted() {
            self.breach(format!("the transfers of a pipeline for {tag} took effect in the order {serials:?}"));
        }
        answers.into_iter().try_for_each(|answer| answer.map(drop))
    }

    /// Reads both balances under `WATCH`, and sets them.
    fn transfer_watching(&self, redis: &mut Redis, tag: &str, transfer: Transfer) -> Result<(), Failure> {
        let (from, to) = (&self.account(tag, transfer.from), &self.account(tag, transfer.to));
        redis.ask(&["WATCH", from, to])?;
        let less = (redis.ask(&["GET", from])?.number()? - transfer.amount).to_string();
        let more = (redis.ask(&["GET", to])?.number()? + transfer.amount).to_string();
        let (number, [.., receipt, _]) = self.enter(tag, transfer);
        let answer = redis.transaction(&[&["SET", from, &less], &["SET", to, &more], &["INCR", &receipt]]);
        self.settle(tag, number, &answer, "transfers under WATCH");
        answer.map(drop)
    }

    /// Enters a transfer in the journal. Returns its number, and the keys of its accounts, its receipt and the tag's serial
    /// number.
    fn enter(&self, tag: &str, transfer: Transfer) -> (usize, [String; 4]) {
        let mut ledger = self.ledger();
        let journal = &mut ledger.journals.entry(tag.to_owned()).or_default().0;
        journal.push((transfer, Outcome::Unknown));
        let (number, [from, to]) = (journal.len() - 1, [transfer.from, transfer.to].map(|nth| self.account(tag, nth)));
        (number, [from, to, self.receipt(tag, number), self.key(tag, "serial")])
    }

    fn settle(&self, tag: &str, number: usize, answer: &Result<Reply, Failure>, kind: &'static str) {
        let outcome = Outcome::of(answer);
        self.ledger().journals.get_mut(tag).expect("it was entered").0[number].1 = outcome;
        if outcome == Outcome::Acknowledged {
            self.count(kind);
        }
    }

    /// Reads all accounts of a tag in one step, and checks their sum.
    pub fn audit(&self, redis: &mut Redis, audit: Audit, tag: &str) -> Result<(), Failure> {
        let (accounts, audits) = (self.accounts(tag), self.key(tag, "audits"));
        let accounts: Vec<&str> = accounts.iter().map(String::as_str).collect();
        let reply = match audit {
            Audit::Script => redis.eval(READ_ALL, &accounts, &[])?,
            Audit::Mget => redis.ask(&[&["MGET"], &accounts[..]].concat())?,
            Audit::Multi | Audit::MultiWithWrite => {
                let mut commands: Vec<_> = accounts.iter().map(|key| ["GET", key]).collect();
                commands.extend((audit == Audit::MultiWithWrite).then_some(["INCR", &audits]));
                redis.transaction(&commands.iter().map(|command| &command[..]).collect::<Vec<_>>())?
            }
        };
        let balances: Vec<i64> = reply.numbers()?.into_iter().take(ACCOUNTS).collect();
        if balances.len() < ACCOUNTS || balances.iter().sum::<i64>() != 0 {
            self.breach(format!("the accounts of {tag} don't add up to 0: {balances:?}, read by {audit:?}"));
        }
        self.count("audits");
        Ok(())
    }

    /// An audit in any way that is one step at the cluster's level.
    pub(super) fn audit_somehow(&self, redis: &mut Redis, tag: &str, rng: &mut Rng) -> Result<(), Failure> {
        let ways = if self.has_level_three() { 4 } else { 2 };
        self.audit(
            redis,
            [Audit::Script, Audit::MultiWithWrite, Audit::Multi, Audit::Mget][rng.below(ways) as usize],
            tag,
        )
    }

    /// Compares the store with the journal, after the clients have ended. Returns how many transfers have an unknown
    /// outcome, and how many of those were executed.
    pub fn reconcile(&self, redis: &mut Redis) -> (usize, i64) {
        let (journals, mut totals) = (self.ledger().journals.clone(), (0, 0));
        for (tag, journal) in &journals {
            let mut receipts = vec![0; journal.0.len()];
            let mut read = |numbers: &[usize]| {
                let keys: Vec<String> =
                    numbers.iter().map(|&it| self.receipt(tag, it)).chain(self.accounts(tag)).collect();
                let mget: Vec<&str> = std::iter::once("MGET").chain(keys.iter().map(String::as_str)).collect();
                let commands = [&mget[..], &["INCR", &self.key(tag, "audits")]];
                let values = until("receipts are read", || redis.transaction(&commands).ok()?.numbers().ok());
                numbers.iter().zip(&values).for_each(|(number, times)| receipts[*number] = *times);
                values[numbers.len()..][..ACCOUNTS].to_vec()
            };
            let (known, unknown) = journal.numbers();
            known.chunks(RECEIPTS_AT_ONCE).for_each(|numbers| drop(read(numbers)));
            // These may still be executed, so they are read in one step with the balances.
            let balances = read(&unknown);
            journal.breaches(&receipts, &balances).iter().for_each(|breach| self.breach(format!("{tag}: {breach}")));
            totals = (totals.0 + unknown.len(), totals.1 + unknown.iter().map(|it| receipts[*it]).sum::<i64>());
        }
        totals
    }

    fn accounts(&self, tag: &str) -> Vec<String> {
        (0..ACCOUNTS).map(|nth| self.account(tag, nth)).collect()
    }

    fn account(&self, tag: &str, nth: usize) -> String {
        self.key(tag, &format!("account:{nth}"))
    }

    fn receipt(&self, tag: &str, number: usize) -> String {
        self.key(tag, &format!("receipt:{number}"))
    }
}
