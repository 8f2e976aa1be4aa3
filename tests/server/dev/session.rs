//! A running `kontiki dev` with the requests and commands of its administrator.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use http::{Method, Request, header};
use serde_json::Value;
use tests::api::{ApiAccess, ApiConnection};
use tests::cluster::{DevServer, cache, kontiki};
use tests::wait::until;

pub(super) const CORE: &str = "/api/v1/namespaces/default";

pub(super) struct Session {
    pub(super) api: ApiConnection,
    pub(super) dev: DevServer,
}

impl Session {
    pub(super) async fn start(flags: &[&str]) -> Result<Self> {
        let dev = DevServer::start(flags)?;

        Ok(Self {
            api: ApiAccess::read(&dev.kubeconfig)?.connect().await?,
            dev,
        })
    }

    pub(super) async fn connect(&self) -> Result<ApiConnection> {
        ApiAccess::read(&self.dev.kubeconfig)?.connect().await
    }

    /// The object, or the status with the error.
    pub(super) async fn get(&mut self, path: &str) -> Result<Value> {
        Ok(self.api.send(Method::GET, path, None).await?.1)
    }

    pub(super) async fn list(&mut self, path: &str) -> Result<Vec<Value>> {
        let list = self.get(path).await?;

        list["items"]
            .as_array()
            .cloned()
            .with_context(|| format!("{path}: {list}"))
    }

    pub(super) async fn code(&mut self, method: Method, path: &str, body: &Value) -> Result<u16> {
        Ok(self
            .api
            .fetch(method, path, Some(body).filter(|body| !body.is_null()))
            .await?
            .0
            .as_u16())
    }

    pub(super) async fn post(&mut self, path: &str, object: Value) -> Result<Value> {
        let (status, answer) = self.api.send(Method::POST, path, Some(&object)).await?;
        ensure!(status.is_success(), "{path}: {answer}");
        Ok(answer)
    }

    pub(super) async fn delete(&mut self, path: &str) -> Result<()> {
        let (status, answer) = self.api.send(Method::DELETE, path, None).await?;
        ensure!(status.is_success(), "{path}: {answer}");
        Ok(())
    }

    /// Sends a strategic merge patch.
    pub(super) async fn patch(&mut self, path: &str, patch: Value) -> Result<()> {
        let request =
            Request::patch(path).header(header::CONTENT_TYPE, "application/strategic-merge-patch+json");

        let request = request
            .header(header::USER_AGENT, "operator.test")
            .body(patch.to_string().into())?;

        let answer = self.api.exchange(request).await?;

        ensure!(
            answer.status().is_success(),
            "{path}: {}",
            String::from_utf8_lossy(answer.body())
        );

        Ok(())
    }

    /// Waits until the value at a JSON pointer into the response is the expected one, and returns the response.
    pub(super) async fn shows(
        &mut self,
        path: &str,
        pointer: &str,
        expected: impl Into<Value>,
    ) -> Result<Value> {
        let expected = expected.into();
        let mut last = Value::Null;

        let holds = async || {
            last = self.get(path).await?;
            Ok(last.pointer(pointer).unwrap_or(&Value::Null) == &expected)
        };

        let waited = until(&format!("{path} has {expected} at {pointer}"), holds).await;
        waited.with_context(|| last.to_string())?;
        Ok(last)
    }

    /// The exit code and all output of kontiki.
    pub(super) fn kontiki(&self, words: &str) -> Result<(i32, String)> {
        run(&kontiki()?, &self.dev.kubeconfig, words)
    }

    /// The same for kubectl.
    pub(super) fn kubectl(&self, words: &str) -> Result<(i32, String)> {
        run(
            &cache()?.join("clients/kubectl-1.36"),
            &self.dev.kubeconfig,
            words,
        )
    }
}

pub(super) fn run(program: &Path, kubeconfig: &Path, words: &str) -> Result<(i32, String)> {
    let home = tempfile::tempdir()?;
    let mut command = Command::new(program);

    let output = command
        .args(words.split(' '))
        .env("KUBECONFIG", kubeconfig)
        .env("HOME", home.path())
        .output()?;

    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    Ok((output.status.code().unwrap_or(-1), text))
}
