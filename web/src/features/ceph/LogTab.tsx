import { SegmentedControl } from "@mantine/core";

import { useCan, useGet } from "@/api";
import { t } from "@/i18n";
import { DataTable, Empty, formatTime, Loaded, Loading, Panel, Status, type Tone, useUrlState } from "@/ui";

import { cephPath, useCephNodes } from "./state";

const shownLines = 200;

/** "2026-01-02T03:04:05.678901+0000 mon.n1 (mon.0) 7 : cluster [INF] osd.0 boot" */
const entryPattern = /^(\S+) (\S+) .*? : \w* ?\[(\w+)\] (.*)$/;

function parseEntry({ n, t: line }: { n: number; t: string }) {
  const [, stamp = "", source = "", level = "", message = line] = entryPattern.exec(line) ?? [];
  return { n, time: Date.parse(stamp.replace(/([+-]\d\d)(\d\d)$/, "$1:$2")) / 1000, source, level, message };
}

function Level({ level }: { level: string }) {
  const levels: Record<string, [Tone, string]> = {
    DBG: ["neutral", t("Debug")],
    INF: ["info", t("Info")],
    WRN: ["warn", t("Warning")],
    ERR: ["bad", t("Error")],
  };
  const [tone, label] = levels[level] ?? ["neutral", level];
  return label && <Status tone={tone}>{label}</Status>;
}

export function LogTab() {
  const can = useCan();
  const { nodes, daemons, loading } = useCephNodes();
  const [level, setLevel] = useUrlState("level", "info");
  // Only a node with a running monitor has the whole log.
  const monitors = daemons.filter(({ kind, state }) => kind === "mon" && state === "running").map(({ node }) => node);
  const others = nodes.filter(({ online }) => online).map(({ name }) => name);
  const node = [...monitors, ...others].find((name) => can(`/nodes/${name}`, "Sys.Syslog")) ?? "localhost";
  const query = useGet<{ n: number; t: string }[]>(
    `${cephPath(node)}/log`,
    { tail: true, limit: shownLines, level },
    { live: false, enabled: !loading },
  );
  const levels = [
    { value: "debug", label: t("Debug") },
    { value: "info", label: t("Info") },
    { value: "warn", label: t("Warning") },
    { value: "error", label: t("Error") },
  ];
  if (loading) return <Loading />;
  return (
    <Panel
      title={t("Cluster log")}
      description={t("The latest {{count}} entries, newest first.", { count: shownLines })}
      actions={
        <SegmentedControl size="xs" aria-label={t("Lowest level")} data={levels} value={level} onChange={setLevel} />
      }
      flush
    >
      <Loaded query={query}>
        {(lines) => (
          <DataTable
            label={t("Cluster log")}
            rows={lines.map(parseEntry).toReversed()}
            rowKey={({ n }) => n}
            columns={[
              { title: t("Time"), render: ({ time }) => formatTime(time), width: 190 },
              { title: t("Level"), render: (entry) => <Level level={entry.level} />, width: 90 },
              { title: t("Source"), render: ({ source }) => source, width: 90, wide: true },
              {
                title: t("Message"),
                render: ({ message }) => (
                  <div style={{ whiteSpace: "normal", overflowWrap: "anywhere", minWidth: 140 }}>{message}</div>
                ),
              },
            ]}
            empty={<Empty title={t("No entries of this level")} />}
          />
        )}
      </Loaded>
    </Panel>
  );
}
