// Runs `stop` at the end of the job.
const { spawnSync } = require("node:child_process");

const env = { ...process.env, JOB_STATUS: process.env["INPUT_JOB-STATUS"] };

process.exitCode = spawnSync("sh", [`${__dirname}/stop`], { env, stdio: "inherit" }).status ?? 1;
