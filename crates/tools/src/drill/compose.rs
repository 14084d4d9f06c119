//! The steps that use the repository's Compose file as an operator does.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use super::Error;
use super::steps::Runner;
use crate::harness::{Containers, Nodes, run};
use crate::output::note;

/// The sixth service, before the fifth.
const N6: &str = "
  n6:
    <<: *node
    environment: {<<: [*kept, *clients], JUMPGATE_NODE: n6}
    ports: [\"127.0.0.1:7406:7501\", \"127.0.0.1:7446:6379\", \"127.0.0.1:7466:6380\", \"127.0.0.1:7486:26379\"]
  n5:
";

impl Runner<'_> {
    /// Runs `deploy/rolling-restart.sh`, perhaps with another Compose file.
    pub(super) fn restart_containers(&self, drains: bool, file: Option<&Path>) -> Result<(), Error> {
        let mut script = self.in_project("deploy/rolling-restart.sh", file)?;
        script.args(drains.then_some("--drain")).stdout(io::stderr()).stderr(io::stderr());
        script.env("JUMPGATE", self.drill.program()?).env("JUMPGATE_URL", self.gateways.join(","));
        run(script.env("PATIENCE", self.drill.patience.as_secs().to_string()))?;
        Ok(())
    }

    /// Adds a sixth container and removes it again, as in docs/operating/scaling.md, with copies of both files.
    pub(super) async fn scale(&mut self) -> Result<(), Error> {
        if self.containers().is_err() {
            note("skipped: only containers get a sixth node");
            return Ok(());
        }
        let mut row = self.begin("a sixth node joins and leaves");
        let read = |name| fs::read_to_string(self.drill.script.repository.join(name));
        let (file, config) = (self.work.path()?.join("docker-compose.yml"), self.work.path()?.join("cluster.toml"));
        fs::write(&file, read("docker-compose.yml")?.replace("\n  n5:\n", N6))?;
        let five = read("cluster.toml")?;
        let sixth = five.rsplit("[[node]]").next().unwrap_or_default().replace("n5", "n6").replace("7405", "7406");
        fs::write(&config, format!("{five}\n[[node]]{sixth}"))?;
        // The containers run as another user.
        fs::set_permissions(config, Permissions::from_mode(0o644))?;

        self.restart_containers(false, Some(&file))?;
        self.compose_up(&["--no-deps", "n6"], Some(&file))?;
        self.add("n6").await?;
        self.until_healthy().await?;
        self.compare(&mut row).await?;
        run(&mut self.jumpgate(&["node", "remove", "n6", "--yes"])?)?;
        self.until_healthy().await?;
        ["stop", "rm"]
            .iter()
            .try_for_each(|verb| Ok::<_, Error>(self.containers()?.apply(verb, &["n6".to_owned()])?))?;
        self.restart_containers(false, None)?;
        self.finish_planned(row).await
    }

    /// Replaces all containers at once. The image gets a label under its old tag, so Compose takes it for a new one.
    pub(super) async fn recreate(&mut self) -> Result<(), Error> {
        let row = self.begin("replace all containers at once");
        let (containers, context) = (self.containers()?, self.work.path()?.join("image"));
        let (image, before) = (containers.image("n1")?, containers.id("n1")?);
        fs::create_dir_all(&context)?;
        fs::write(context.join("Dockerfile"), format!("FROM {image}\nLABEL replaces={before}\n"))?;
        containers.docker(&["build", "-q", "-t", &image, &context.to_string_lossy()])?;
        self.compose_up(&["--no-build"], None)?;
        if containers.id("n1")? == before {
            return Err("no container was replaced".into());
        }
        self.finish(row).await
    }

    fn compose_up(&self, arguments: &[&str], file: Option<&Path>) -> Result<(), Error> {
        let is_plugin = self.containers()?.docker(&["compose", "version"]).is_ok();
        let mut compose = self.in_project(if is_plugin { &self.drill.docker } else { "docker-compose" }, file)?;
        run(compose.args(is_plugin.then_some("compose")).args(["up", "-d"]).args(arguments))?;
        Ok(())
    }

    /// A command in the repository, for which Compose means this project and its present image.
    fn in_project(&self, program: &str, file: Option<&Path>) -> Result<Command, Error> {
        let mut command = Command::new(program);
        command.current_dir(&self.drill.script.repository).envs(file.map(|file| ("COMPOSE_FILE", file)));
        command.env("COMPOSE_PROJECT_NAME", &self.drill.project).env("JUMPGATE_IMAGE", self.containers()?.image("n1")?);
        Ok(command)
    }

    fn containers(&self) -> Result<&Containers, Error> {
        match &self.nodes {
            Nodes::Containers(containers) => Ok(containers),
            Nodes::Processes(_) => Err("this step needs containers".into()),
        }
    }
}
