//! Faults of nodes and their repair. The nodes are processes of the caller, or containers of a Compose project.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use super::{Network, Process, Signal, run};

/// What can happen to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It is killed without a warning. The repair starts it again.
    Kill,
    /// It is frozen.
    Pause,
    /// It is disconnected from the network.
    CutOff,
}

/// The nodes of a cluster, by name.
#[derive(Debug)]
pub enum Nodes {
    /// They end with this value.
    Processes(Processes),
    /// They keep running.
    Containers(Containers),
}

impl Nodes {
    /// Processes that share loopback can't be cut off.
    pub const fn can_cut_off(&self) -> bool {
        !matches!(self, Self::Processes(Processes { network: None, .. }))
    }

    /// Causes a fault in all of these nodes at once.
    pub fn inject(&mut self, fault: Fault, names: &[String]) -> io::Result<()> {
        let mut each = names.iter();
        match (self, fault) {
            (Self::Processes(all), Fault::Kill) => {
                Process::kill_all(each.filter_map(|name| all.running.remove(name)).collect());
                Ok(())
            }
            (Self::Processes(all), Fault::Pause) => each.try_for_each(|name| all.process(name)?.send(Signal::STOP)),
            (Self::Processes(all), Fault::CutOff) => each.try_for_each(|name| all.set_connected(name, false)),
            (Self::Containers(all), Fault::Kill) => all.apply("kill", names),
            (Self::Containers(all), Fault::Pause) => all.apply("pause", names),
            (Self::Containers(all), Fault::CutOff) => each.try_for_each(|name| all.disconnect(name)),
        }
    }

    /// Undoes [`Nodes::inject`].
    pub fn repair(&mut self, fault: Fault, names: &[String]) -> io::Result<()> {
        let mut each = names.iter();
        match (self, fault) {
            (Self::Processes(all), Fault::Kill) => each.try_for_each(|name| all.start(name)),
            (Self::Processes(all), Fault::Pause) => each.try_for_each(|name| all.process(name)?.send(Signal::CONT)),
            (Self::Processes(all), Fault::CutOff) => each.try_for_each(|name| all.set_connected(name, true)),
            (Self::Containers(all), Fault::Kill) => all.apply("start", names),
            (Self::Containers(all), Fault::Pause) => all.apply("unpause", names),
            (Self::Containers(all), Fault::CutOff) => each.try_for_each(|name| all.reconnect(name)),
        }
    }
}

/// A process of `jumpgate serve` for each node.
#[derive(Debug)]
pub struct Processes {
    /// The program for nodes that start from now on.
    pub program: PathBuf,
    /// An earlier release among the programs. It would take `keep = "off"` for a folder's name, so only the others get that.
    pub earlier_program: Option<PathBuf>,
    /// It has `cluster.toml`, and gets the logs.
    pub folder: PathBuf,
    /// The nodes, in the order of the network's hosts.
    pub names: Vec<String>,
    /// The processes that were started and not killed.
    pub running: BTreeMap<String, Process>,
    /// Without one they share the caller's.
    pub network: Option<Network>,
}

impl Processes {
    /// Starts a node that doesn't run.
    pub fn start(&mut self, name: &str) -> io::Result<()> {
        let mut command = Command::new(&self.program);
        if let Some(network) = &self.network {
            let [nsenter, namespace] = network.prefix(self.index(name)?);
            command = Command::new(nsenter);
            command.arg(namespace).arg(&self.program);
        }
        command.args(["serve", "--node", name, "--config"]).arg(self.folder.join("cluster.toml")).stdin(Stdio::null());
        if self.earlier_program.as_ref() != Some(&self.program) {
            command.env("JUMPGATE_CLUSTER_KEEP", "off");
        }
        self.running.insert(name.to_owned(), Process::start(command, &self.folder, name)?);
        Ok(())
    }

    /// The process of a node.
    pub fn process(&mut self, name: &str) -> io::Result<&mut Process> {
        self.running.get_mut(name).ok_or_else(|| io::Error::other(format!("there is no process {name}")))
    }

    fn set_connected(&self, name: &str, is_connected: bool) -> io::Result<()> {
        let network = self.network.as_ref().ok_or_else(|| io::Error::other("the processes share one network"))?;
        network.set_connected(self.index(name)?, is_connected)
    }

    fn index(&self, name: &str) -> io::Result<usize> {
        let index = self.names.iter().position(|known| known == name);
        index.ok_or_else(|| io::Error::other(format!("there is no node {name}")))
    }
}

/// The containers of a Compose project. Each node is the service with its name.
#[derive(Debug)]
pub struct Containers {
    docker: String,
    project: String,
    /// The network that each disconnected node has left.
    networks: BTreeMap<String, String>,
}

impl Containers {
    /// `docker` is the command of the container engine.
    pub fn new(docker: &str, project: &str) -> Self {
        Self { docker: docker.to_owned(), project: project.to_owned(), networks: BTreeMap::new() }
    }

    /// Runs a command of the engine.
    pub fn docker(&self, arguments: &[&str]) -> io::Result<String> {
        run(Command::new(&self.docker).args(arguments))
    }

    /// Runs a command such as `kill` once for the containers of all these nodes.
    pub fn apply(&self, verb: &str, names: &[String]) -> io::Result<()> {
        let ids = names.iter().map(|name| self.id(name)).collect::<io::Result<Vec<_>>>()?;
        run(Command::new(&self.docker).arg(verb).args(ids)).map(drop)
    }

    /// The id of a node's container.
    pub fn id(&self, name: &str) -> io::Result<String> {
        let project = format!("label=com.docker.compose.project={}", self.project);
        let service = format!("label=com.docker.compose.service={name}");
        let id = self.docker(&["ps", "-aq", "--filter", &project, "--filter", &service])?;
        match id.lines().count() {
            1 => Ok(id),
            0 => Err(io::Error::other(format!("no container is the node {name}; is --project right? ({project})"))),
            many => Err(io::Error::other(format!("{many} containers claim to be the node {name}"))),
        }
    }

    /// The name of the image that a node runs.
    pub fn image(&self, name: &str) -> io::Result<String> {
        self.docker(&["inspect", "--format", "{{.Config.Image}}", &self.id(name)?])
    }

    fn disconnect(&mut self, name: &str) -> io::Result<()> {
        let (id, format) = (self.id(name)?, "{{range $name, $_ := .NetworkSettings.Networks}}{{$name}}{{end}}");
        let network = self.docker(&["inspect", "--format", format, &id])?;
        self.docker(&["network", "disconnect", &network, &id])?;
        self.networks.insert(name.to_owned(), network);
        Ok(())
    }

    /// The node returns under the same name, perhaps with another address.
    fn reconnect(&mut self, name: &str) -> io::Result<()> {
        let Some(network) = self.networks.remove(name) else { return Ok(()) };
        self.docker(&["network", "connect", "--alias", name, &network, &self.id(name)?]).map(drop)
    }
}
