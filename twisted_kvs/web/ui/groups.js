// The groups of a machine: one row for each.  A node without groups has none.

const GROUP_COLUMNS = ["Group", "This machine", "Stored", "Replicas", "Primary"];

const describeShare = (name) => (!mine.groups ? ""
  : ` of ${mine.groups.filter(({ replicas }) => replicas?.includes(name)).length} of ${mine.groups.length} groups`);

// Returns a headline, or nothing if all is well with the groups.
function describeGroupTrouble() {
  const silent = mine.groups?.find(({ error }) => error);
  if (silent) return `Group ${silent.group} of this machine does not answer`;
  const [[name, groups] = []] = Object.entries(mine.other_group_counts ?? {});
  return name && `${name} has ${count(groups, "group")}, this machine has ${mine.group_count}: they exchange no data`;
}

function drawGroups() {
  $("groups").hidden = !mine.groups;
  if (!mine.groups) return;
  show($("groups"), html("caption", {}, "Each group has a part of the keys"),
    html("thead", {}, html("tr", {}, ...GROUP_COLUMNS.map((title) => html("th", { scope: "col" }, title)))),
    html("tbody", {}, ...mine.groups.map(drawGroup)));
}

function drawGroup({ group, error, role, standing, peers, primary, replicas, size_bytes: bytes }) {
  const describeReplica = (name) =>
    `node ${mine.numbers[name]}${(peers[name]?.standing ?? standing) === "serving" ? "" : " (catching up)"}`;
  const cells = error ? [html("td", { class: "message", colspan: GROUP_COLUMNS.length - 1 }, error)]
    : [role, role === "replica" ? sizeOf(bytes).join("\u00a0") : "-", replicas.map(describeReplica).join(", "),
      primary ? `node ${mine.numbers[primary]}` : "-"].map((text) => html("td", {}, text));
  return html("tr", {}, html("th", { scope: "row" }, String(group)), ...cells);
}
