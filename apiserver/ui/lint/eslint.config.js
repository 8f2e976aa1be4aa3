// The rules for the web page. `.ci/deps lint` copies this file next to the packages that it imports.

import js from "@eslint/js";

const MARKUP = ["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTMLUnsafe", "srcdoc"];
const COMMAND = String.raw`/\b(kubectl|kontiki|helm) |^(kubectl|kontiki)$/`;
const COMMANDS = [`Literal[value=${COMMAND}]`, `TemplateLiteral:not(TaggedTemplateExpression[tag.name="command"] > *) > TemplateElement[value.raw=${COMMAND}]`];

export default [js.configs.recommended, {
  rules: {
    // tsc knows the names that a browser defines.
    "no-undef": "off",
    "eqeqeq": ["error", "smart"],
    "no-eval": "error",
    "no-var": "error",
    "prefer-const": "error",
    "max-lines": ["error", 600],
    "max-lines-per-function": ["error", 70],
    "no-restricted-properties": ["error", ...MARKUP.map((property) => ({ property, message: "Build elements with h(), so that text stays text." }))],
    "no-restricted-syntax": ["error", ...COMMANDS.map((selector) => ({ selector, message: "Write a command with the tag command, which quotes its arguments." }))],
  },
}];
