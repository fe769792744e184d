//! Finds or downloads the external dependencies of the comparison: Java, jars, the Python clients
//! and the NATS server.
//!
//! Downloads are cached. A cache entry is either complete or absent.

use crate::process::Process;
use anyhow::{Context, Result, bail, ensure};
use std::{
    env,
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};
use tokio::{io::AsyncReadExt, process::Command, time::timeout};

/// Timeout of a download.
const FETCH_TIMEOUT: Duration = Duration::from_secs(900);
/// Timeout of a version query.
const VERSION_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum Java version of the Kafka 4 broker.
const JAVA_MIN: u32 = 17;
/// Go module path of the NATS server.
const NATS_SERVER: &str = "github.com/nats-io/nats-server/v2";
/// A set of Maven artifacts: a name and a POM that takes the version as a property.
pub(super) struct Artifacts(&'static str, &'static str);

/// Broker and client of Kafka.
pub(super) const KAFKA: Artifacts = Artifacts("kafka", include_str!("clients/kafka.xml"));
/// The client of NATS.
pub(super) const NATS: Artifacts = Artifacts("nats", include_str!("clients/nats.xml"));

/// A Python package.
pub(super) struct Package {
    requirement: &'static str,
    /// What the user can do instead of installing it.
    alternative: &'static str,
}

/// Confluent's Python client, which bundles librdkafka.
pub(super) const CONFLUENT: Package = Package {
    requirement: "confluent-kafka==2.16.1",
    alternative: "leave librdkafka out: --clients java",
};
/// MongoDB's driver for Python.
pub(super) const PYMONGO: Package =
    Package { requirement: "pymongo==4.17.0", alternative: "name a Python with PyMongo: --python" };

/// Returns the download cache directory: `given`, or else the default.
pub(super) fn cache_or_default(given: Option<&Path>) -> Result<PathBuf> {
    // Java uses the class path verbatim, so make it absolute.
    given.map_or_else(cache_dir, |dir| std::path::absolute(dir).context("finding the cache"))
}

/// Returns the default download cache directory.
///
/// # Errors
/// If neither `XDG_CACHE_HOME` nor `HOME` is set.
fn cache_dir() -> Result<PathBuf> {
    let named = |name: &str| env::var_os(name).filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let cache = named("XDG_CACHE_HOME").or_else(|| named("HOME").map(|home| home.join(".cache")));
    Ok(cache
        .context("neither HOME nor XDG_CACHE_HOME is set: specify a directory with --cache")?
        .join("millpond"))
}

/// Jars, and the Java that runs them.
#[derive(Clone, Debug)]
pub(super) struct Jars {
    pub(super) dir: PathBuf,
    /// The version of the artifacts.
    pub(super) version: String,
    /// The version of Java.
    pub(super) java: String,
}

impl Jars {
    /// Returns the jars of `version`, downloading them if they are not cached.
    pub(super) async fn of(what: &Artifacts, version: &str, cache: &Path) -> Result<Self> {
        let Artifacts(name, pom) = what;
        check_version(version)?;
        let install = "install a JDK, 17 or newer (Debian: default-jdk-headless)";
        let java =
            version_of(&tool_output("javac", &["-version"], install).await?).context(install)?;
        ensure!(
            java.1 >= JAVA_MIN,
            "Java {JAVA_MIN} or newer is needed, and this is {}: {install}",
            java.0
        );
        tool_output("java", &["-version"], install).await?;
        let dir = cache.join(format!("{name}-{version}"));
        if !dir.exists() {
            tool_output("mvn", &["-version"], "install Maven (Debian: maven)").await?;
            fill_atomically(&dir, async |part: &Path| {
                let path = part.join("pom.xml");
                fs::write(&path, pom).with_context(|| format!("writing {}", path.display()))?;
                let mut maven = Command::new("mvn");
                maven
                    .args(["-q", "-B", "-f"])
                    .arg(&path)
                    .arg(format!("-D{name}.version={version}"));
                maven.args(["dependency:copy-dependencies", "-DincludeScope=runtime"]);
                maven.arg(format!("-DoutputDirectory={}", part.display()));
                run(maven).await.with_context(|| format!("fetching {name} {version} with Maven"))
            })
            .await?;
        }
        Ok(Self { dir, version: version.to_owned(), java: java.0 })
    }

    /// Returns a Java class path that includes all the jars.
    pub(super) fn class_path(&self) -> PathBuf {
        self.dir.join("*")
    }
}

/// Validates a version string, so that it cannot be mistaken for a path or an option.
fn check_version(version: &str) -> Result<()> {
    let is_valid = version.starts_with(|c: char| c.is_ascii_digit())
        && version.chars().all(|c| c.is_ascii_alphanumeric() || ".-".contains(c));
    ensure!(is_valid, "invalid version `{version}`");
    Ok(())
}

/// Returns the path of the NATS server, downloading and building it if it is not cached.
pub(super) async fn nats_server(version: &str, cache: &Path) -> Result<PathBuf> {
    check_version(version)?;
    let dir = cache.join(format!("nats-server-{version}"));
    if !dir.exists() {
        tool_output("go", &["version"], "install Go (https://go.dev, or Debian: golang)").await?;
        fill_atomically(&dir, async |part: &Path| {
            let mut go = Command::new("go");
            go.env("GOBIN", part).args(["install", &format!("{NATS_SERVER}@v{version}")]);
            run(go).await.with_context(|| format!("building nats-server {version} with Go"))
        })
        .await?;
    }
    Ok(dir.join("nats-server"))
}

/// Returns a Python interpreter with `package`, installing it if it is not cached.
pub(super) async fn python(package: &Package, cache: &Path) -> Result<PathBuf> {
    let Package { requirement, alternative } = package;
    let dir = cache.join(requirement.replace("==", "-"));
    // A venv contains absolute paths, so it cannot be built elsewhere and renamed.
    let complete = dir.join("complete");
    if !complete.exists() {
        let install =
            format!("install Python 3 with venv (Debian: python3-venv), or {alternative}");
        tool_output("python3", &["--version"], &install).await?;
        let done = async {
            let mut venv = Command::new("python3");
            venv.args(["-m", "venv", "--clear"]).arg(&dir);
            run(venv).await.context(install)?;
            let mut pip = Command::new(dir.join("bin/python"));
            pip.args(["-m", "pip", "install", "-q", "--disable-pip-version-check", requirement]);
            run(pip).await.with_context(|| format!("fetching {requirement} with pip"))
        };
        let guard = PartialDir::new(&dir)?;
        done.await?;
        fs::write(&complete, "").with_context(|| format!("writing {}", complete.display()))?;
        guard.done();
    }
    Ok(dir.join("bin/python"))
}

/// Fills a temporary sibling of `dir` and renames it to `dir` on success.
async fn fill_atomically(dir: &Path, fill: impl AsyncFnOnce(&Path) -> Result<()>) -> Result<()> {
    let part = dir.with_extension(format!("part-{}", std::process::id()));
    let guard = PartialDir::new(&part)?;
    fill(&part).await?;
    fs::rename(&part, dir).with_context(|| format!("renaming to {}", dir.display()))?;
    guard.done();
    Ok(())
}

/// A guard that removes an incomplete directory on drop, unless `done` was called.
struct PartialDir<'a>(Option<&'a Path>);

impl<'a> PartialDir<'a> {
    fn new(dir: &'a Path) -> Result<Self> {
        fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
        Ok(Self(Some(dir)))
    }

    fn done(mut self) {
        self.0 = None;
    }
}

impl Drop for PartialDir<'_> {
    fn drop(&mut self) {
        if let Some(dir) = self.0
            && let Err(error) = fs::remove_dir_all(dir)
        {
            tracing::warn!(
                path = %dir.display(),
                %error,
                "failed to remove an incomplete directory"
            );
        }
    }
}

/// Runs a command to completion. On failure, the error includes its output.
pub(super) async fn run(mut command: Command) -> Result<()> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::inherit());
    let name = command.as_std().get_program().to_string_lossy().into_owned();
    let mut process = Process::spawn(command, &[]).with_context(|| format!("starting {name}"))?;
    let output = read_stdout(&mut process, FETCH_TIMEOUT)
        .await
        .with_context(|| format!("waiting for {name}"))?;
    let status = process.wait(VERSION_TIMEOUT).await?;
    ensure!(status.success(), "{name} ended with {status}: {}", output.trim());
    Ok(())
}

/// Returns a tool's combined stdout and stderr, or an error with `advice` if the tool is missing.
async fn tool_output(program: &str, args: &[&str], advice: &str) -> Result<String> {
    // Merge the streams in a shell: some tools print their version to stderr.
    let mut command = Command::new("sh");
    command.args(["-c", "exec \"$@\" 2>&1", "sh", program]).args(args.iter().map(OsStr::new));
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    let mut process = Process::spawn(command, &[]).context("starting sh")?;
    let output = read_stdout(&mut process, VERSION_TIMEOUT)
        .await
        .with_context(|| format!("querying the version of {program}"))?;
    let status = process.wait(VERSION_TIMEOUT).await?;
    if !status.success() {
        bail!("`{program}` is missing or does not work ({}): {advice}", output.trim());
    }
    Ok(output)
}

/// Reads the output of a process until it closes it.
pub(super) async fn read_stdout(process: &mut Process, at_most: Duration) -> Result<String> {
    let mut out = process.stdout().context("stdout is not a pipe")?;
    let mut output = Vec::new();
    timeout(at_most, out.read_to_end(&mut output))
        .await
        .with_context(|| format!("timed out after {at_most:?}"))??;
    Ok(String::from_utf8_lossy(&output).into_owned())
}

/// Parses the output of `javac -version` into the full and the major version.
fn version_of(output: &str) -> Result<(String, u32)> {
    let version = output
        .lines()
        .find_map(|line| line.strip_prefix("javac "))
        .with_context(|| format!("unexpected javac output: {}", output.trim()))?;
    let digits = version.split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default();
    Ok((
        version.trim().to_owned(),
        digits.parse().with_context(|| format!("invalid Java version `{version}`"))?,
    ))
}

#[cfg(test)]
mod tests;
