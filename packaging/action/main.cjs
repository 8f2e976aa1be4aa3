// Runs `start` with the inputs of action.yaml. Only an action in JavaScript can have a step at the end of the job.
const { spawnSync } = require("node:child_process");

const env = {
  ...process.env,
  MODE: process.env.INPUT_MODE,
  FLAGS: process.env.INPUT_FLAGS,
  RELEASE: process.env.INPUT_RELEASE,
  PUBLIC_KEY: process.env["INPUT_PUBLIC-KEY"],
  ACTION_REPOSITORY: process.env.GITHUB_ACTION_REPOSITORY ?? "",
  ACTION_REF: process.env.GITHUB_ACTION_REF ?? "",
};

process.exitCode = spawnSync("sh", [`${__dirname}/start`], { env, stdio: "inherit" }).status ?? 1;
