// The cards on this machine's projects and on the versions that have vanished upstream.
// `hint` turns the arguments of a command into a command line that selects this node.

import { $, ago, command, count, drawAnswer, el, fill, shellQuote, table, withCode } from "./format.js";

const MAX_NAMED_PROJECTS = 3; // for each vanished version

const baseName = (directory) => directory.split(/[\\/]/).pop();

function copiesText({ copies, local }) {
  if (!copies) return local && "local only";
  if (!copies.total) return "no complete copy";
  const total = copies.total === 1 ? "only on this machine" : `${copies.total} copies, ${copies.online} online`;
  return `${total}${copies.partial ? ", partly replicated" : ""}`;
}

/** Say whether a project can build offline and, if not, why and what to run. */
function readiness({ directory, modules, missing, refused = 0, refusal, problem }, hint) {
  if (!missing) return el("span.in", `ready, ${count(modules, "module")}`);
  const absent = missing - refused; // `get` cannot download a refused file
  const path = !problem && absent ? shellQuote(directory) : null;
  return [
    el("span.out", problem ? `unknown: ${problem}` : refusal || `${count(absent, "file")} missing`),
    refusal && absent ? el("span.line", `${count(absent, "other file")} missing`) : null,
    path ? command(hint(`get ${path}`)) : null,
  ];
}

export function drawProjects(report, hint) {
  const projects = report.projects.filter(({ exists }) => exists).sort((a, b) => !a.missing - !b.missing);
  const unready = projects.filter(({ missing }) => missing).length;
  const answer = `${projects.length - unready} of ${count(projects.length, "project")} can build offline.`;
  drawAnswer("projects-summary", !unready, projects.length ? answer : "");
  const row = (project, state) => [
    baseName(project.directory),
    state,
    copiesText(project) || "–",
    el("span.soft", { title: project.directory }, project.directory),
  ];
  const none = ["No projects yet. Build one, or run this in its directory:", command(hint("projects add"))];
  const head = ["Project", "Offline build", "Copies", "Directory"];
  const rows = () => [
    ...projects.map((project) => row(project, readiness(project, hint))),
    ...report.resting.map((project) => row(project, el("span.soft", `resting, last used ${ago(project.at)}`))),
  ];
  fill("projects", [projects, report.resting], () => table(head, rows(), none));
}

export function keptText({ copies, here }) {
  if (!copies) return "no known copy";
  const total = count(copies, "copy", "copies");
  if (!here) return `${total}, not on this machine`;
  return copies === 1 ? `${total}, only on this machine` : total;
}

function usersText({ projects, resting }) {
  const names = [...projects.map(baseName), ...resting.map((directory) => `${baseName(directory)} (resting)`)];
  const more = names.length - MAX_NAMED_PROJECTS;
  const shown = names.slice(0, MAX_NAMED_PROJECTS).join(", ");
  return more > 0 ? `${shown} and ${more} more` : shown || "a teammate's or former project";
}

export function drawVanished(report, hint) {
  $("vanished").parentElement.hidden = !report?.count;
  if (!report?.count) return;
  const { count: total, versions } = report;
  const shown = total > versions.length ? ` These ${versions.length} have the fewest copies.` : "";
  drawAnswer("vanished-summary", false, `The upstream no longer serves ${count(total, "version")}.${shown}`);
  const advice = `Upgrade or replace these dependencies. Until then, back up each project with \`${hint("export DIR")}\`.`;
  fill("vanished-advice", advice, withCode);
  const row = (item) => [el("code", `${item.module}@${item.version}`), usersText(item), keptText(item)];
  fill("vanished", versions, () => table(["Version", "Needed by", "Copies"], versions.map(row)));
}
