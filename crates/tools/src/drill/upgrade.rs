//! An upgrade of processes under load. Besides the records, a file has to stay, and `watch` has to print every
//! acknowledged write. Nodes with journals are also killed all at once, and each release starts with those of the other.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use super::Error;
use super::steps::{Runner, poll};
use crate::harness::{Fault, Process, run};

/// How long `status` and `watch` may take to show something.
const SHOWN_WITHIN: Duration = Duration::from_secs(10);
const FINISH: [&str; 3] = ["upgrade", "--finish", "--yes"];

/// A running `jumpgate watch`.
struct Watch {
    process: Process,
    /// How many acknowledged writes are from before its start.
    unwatched: usize,
}

impl Runner<'_> {
    /// Replaces the old nodes by new ones and finishes the upgrade. Unless `once`, it goes there and back first.
    pub(super) async fn upgrade(&mut self, once: bool) -> Result<(), Error> {
        let (old, new) = (self.processes()?.program.clone(), self.drill.program()?);
        self.upload_file()?;
        let has_journals = self.drill.script.journals;
        if has_journals {
            self.kill_all("kill all old nodes, and start new ones", &new).await?;
            self.kill_all("kill all new nodes, and start old ones", &old).await?;
        }
        let mut watch = self.start_watch().await?;

        let mut rounds = vec![("all nodes become new", &new)];
        if !once {
            let row = self.begin("n1 and n2 become new");
            self.processes()?.program.clone_from(&new);
            for name in ["n1", "n2"] {
                self.restart(name).await?;
                self.until_healthy().await?;
            }
            self.finish(row).await?;
            self.processes()?.program.clone_from(&old);
            self.fault(Fault::Kill, vec!["n4".to_owned()]).await?;
            if run(&mut self.jumpgate(&FINISH)?).is_ok() {
                return Err("the upgrade could be finished while nodes of the earlier release were there".into());
            }
            rounds.extend([("all nodes become old again", &old), ("all nodes become new again", &new)]);
        }
        for (name, program) in rounds {
            let row = self.begin(name);
            self.processes()?.program.clone_from(program);
            self.restart_processes(self.drill.script.drain).await?;
            self.finish(row).await?;
        }

        if has_journals {
            watch = self.kill_all_watched("kill all before the upgrade is finished", &new, watch).await?;
        }
        let row = self.begin("finish the upgrade");
        self.until_status_says("ends the upgrade").await?;
        run(&mut self.jumpgate(&FINISH)?)?;
        self.finish(row).await?;
        if has_journals {
            watch = self.kill_all_watched("kill all after the upgrade is finished", &new, watch).await?;
        }

        let row = self.begin("an old n5 is refused");
        self.processes()?.program = old;
        self.restart("n5").await?;
        self.until_status_says("too old to join").await?;
        self.processes()?.program = new;
        self.restart("n5").await?;
        self.finish(row).await?;

        self.until_all_watched(&watch).await
    }

    /// Kills all nodes at once, and starts `program` with their journals.
    async fn kill_all(&mut self, step: &str, program: &Path) -> Result<(), Error> {
        let row = self.begin(step);
        // A journal may lack the writes of the last moments. Writes are paused for that long, so nothing at all may be
        // missing.
        let pause = self.probe.pause_writes().await;
        let paused_at = Instant::now();
        let is_on_disk = async || {
            let paused_for = paused_at.elapsed();
            match self.client.full_status().await?.journal.behind_ms.first() {
                Some(behind_ms) if Duration::from_millis(*behind_ms) < paused_for => Ok(()),
                _ => Err("the journals don't have all writes".into()),
            }
        };
        poll(self.drill.patience, is_on_disk).await?;
        let names = self.processes()?.names.clone();
        self.nodes.inject(Fault::Kill, &names)?;
        program.clone_into(&mut self.processes()?.program);
        self.nodes.repair(Fault::Kill, &names)?;
        drop(pause);
        self.finish(row).await
    }

    /// Like [`Self::kill_all`], for a cluster that is watched. A feed ends with its cluster, so `watch` is started
    /// anew.
    async fn kill_all_watched(&mut self, step: &str, program: &Path, watch: Watch) -> Result<Watch, Error> {
        self.until_all_watched(&watch).await?;
        drop(watch);
        self.kill_all(step, program).await?;
        self.start_watch().await
    }

    async fn start_watch(&self) -> Result<Watch, Error> {
        let command = self.jumpgate(&["watch", "--json", &format!("{}live/", self.probe.workload.prefix())])?;
        let process = Process::start(command, self.work.path()?, &format!("watch-{}", self.rows.len()))?;
        poll(SHOWN_WITHIN, async || process.output().find('\n').ok_or("watch prints nothing".into())).await?;
        // One more write may have been on its way.
        Ok(Watch { process, unwatched: self.probe.acknowledged().await.len() + 1 })
    }

    async fn until_all_watched(&self, watch: &Watch) -> Result<(), Error> {
        let Watch { process: watch, unwatched } = watch;
        let acknowledged = self.probe.acknowledged().await;
        let all_watched = async || {
            let output = watch.output();
            let strings: BTreeSet<&str> = output.split('"').collect();
            match acknowledged.iter().skip(*unwatched).filter(|record| !strings.contains(&*record.key)).count() {
                0 => Ok(()),
                unseen => Err(format!("watch has not printed {unseen} acknowledged writes. {}", watch.log()).into()),
            }
        };
        poll(SHOWN_WITHIN, all_watched).await
    }

    async fn until_status_says(&self, words: &str) -> Result<(), Error> {
        let mut status = self.jumpgate(&["status"])?;
        let says = async || run(&mut status)?.find(words).ok_or(format!("status doesn't say \"{words}\"").into());
        poll(SHOWN_WITHIN, says).await.map(drop)
    }

    fn upload_file(&mut self) -> Result<(), Error> {
        let (mut file, path) = (vec![0; 5_000_000], self.work.path()?.join("upload"));
        rand::fill(&mut file[..]);
        fs::write(&path, &file)?;
        run(self.curl_file(1).arg("--upload-file").arg(path))?;
        self.file = Some(file);
        Ok(())
    }

    pub(super) fn download_file(&self) -> Result<Vec<u8>, Error> {
        let path = self.work.path()?.join("download");
        run(self.curl_file(0).stdout(fs::File::create(&path)?))?;
        Ok(fs::read(path)?)
    }

    /// The Rust client has no calls for files.
    fn curl_file(&self, gateway: usize) -> Command {
        let mut curl = Command::new("curl");
        curl.args(["-fsS", &format!("{}/v1/files/drill/file", self.gateways[gateway])]);
        curl
    }
}
