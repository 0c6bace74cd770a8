import { Group, SimpleGrid, Stack, Text } from "@mantine/core";

import { path, useCan, useGet, useResources } from "@/api";
import type { NodeInfo } from "@/api/wire";
import { plural, t } from "@/i18n";
import {
  Chart,
  formatBytes,
  formatDuration,
  formatNumber,
  formatPercent,
  formatRate,
  fromSamples,
  Loaded,
  Meter,
  Panel,
  Properties,
  sentence,
  Stat,
  Status,
  TimeRange,
  useHistory,
} from "@/ui";

interface Space {
  used: number;
  total: number;
}

interface NodeState {
  cpu: number;
  uptime: number;
  loadavg: string[];
  cpuinfo: { cpus: number; model: string };
  memory: Space;
  swap: Space;
  rootfs: Space;
  ksm: { shared: number };
  pveversion: string;
  "current-kernel": { release: string };
  "boot-info": { mode: string };
}

function Gauge(props: { label: string; value: string; fraction: number; total: string }) {
  return (
    <Stat label={props.label} value={props.value}>
      <Stack gap={6}>
        <Meter value={props.fraction} label={props.label} />
        {t("of {{total}}", { total: props.total })}
      </Stack>
    </Stat>
  );
}

function SpaceGauge({ label, space: { used, total } }: { label: string; space: Space }) {
  return <Gauge label={label} value={formatBytes(used)} fraction={total && used / total} total={formatBytes(total)} />;
}

function Fencing({ info: { guard } }: { info: NodeInfo }) {
  const lease =
    guard.lease_ms > 0 ? <Status tone="good">{t("Valid")}</Status> : <Status tone="bad">{t("Expired")}</Status>;
  return (
    <Panel title={t("Fencing")} description={t("The guard stops HA-managed guests if this node loses the cluster.")}>
      <Properties
        rows={[
          [
            t("Guard"),
            <Status key="guard" tone={guard.connected ? "good" : "bad"}>
              {guard.connected ? t("Running") : t("Not responding")}
            </Status>,
          ],
          [t("Lease"), guard.connected && lease],
          [t("Watchdog"), guard.connected && guard.watchdog],
          [t("Watchdog timeout"), !!guard.watchdog_timeout_s && formatDuration(guard.watchdog_timeout_s)],
          [t("Frozen guests"), guard.frozen?.join(", ")],
        ]}
      />
    </Panel>
  );
}

function System({ state, info }: { state: NodeState; info?: NodeInfo }) {
  const emulated = `${t("Emulation (slow).")} ${sentence(info?.accel_reason ?? "")}`;
  return (
    <Panel title={t("System")}>
      <Properties
        rows={[
          ["Sauh", state.pveversion.replace("sauh/", "")],
          ["QEMU", info?.qemu],
          [t("Kernel"), state["current-kernel"].release],
          ["CPU", [state.cpuinfo.model, info?.cpu_level].filter(Boolean).join(", ")],
          [t("Virtualization"), info?.accel && (info.accel === "kvm" ? "KVM" : emulated)],
          [t("Firmware"), state["boot-info"].mode === "efi" ? "UEFI" : "BIOS"],
          [
            t("Swap"),
            state.swap.total > 0 &&
              t("{{used}} of {{total}}", { used: formatBytes(state.swap.used), total: formatBytes(state.swap.total) }),
          ],
          [t("Saved by KSM"), state.ksm.shared > 0 && formatBytes(state.ksm.shared)],
        ]}
      />
    </Panel>
  );
}

function Charts({ node }: { node: string }) {
  const history = useHistory(path`/nodes/${node}`);
  return (
    <>
      <Group justify="space-between">
        <Text component="h2" fw={600}>
          {t("Usage")}
        </Text>
        <TimeRange />
      </Group>
      <Loaded query={history}>
        {(samples) => (
          <SimpleGrid cols={{ base: 1, sm: 2 }}>
            <Chart
              title="CPU"
              format={formatPercent}
              minRange={0.05}
              {...fromSamples(samples, { cpu: t("Used"), iowait: t("I/O wait") })}
            />
            <Chart
              title={t("Memory")}
              format={formatBytes}
              binary
              {...fromSamples(samples, { memused: t("Used"), memtotal: t("Total") })}
            />
            <Chart
              title={t("Load average")}
              format={(load) => formatNumber(load, 2)}
              minRange={1}
              {...fromSamples(samples, { loadavg: t("Load") })}
            />
            <Chart
              title={t("Network")}
              format={formatRate}
              binary
              minRange={1024}
              {...fromSamples(samples, { netin: t("In"), netout: t("Out") })}
            />
          </SimpleGrid>
        )}
      </Loaded>
    </>
  );
}

export function Summary({ node }: { node: string }) {
  const query = useGet<NodeState>(path`/nodes/${node}/status`);
  // The status measures CPU use since the previous request, which is 0 if two requests arrive together.
  const cpu = useResources().nodes.find((one) => one.node === node)?.cpu;
  const enabled = useCan()("/", "Sys.Audit");
  const info = useGet<NodeInfo>(path`/sauh/nodes/${node}/info`, undefined, { enabled }).data;
  return (
    <Loaded query={query}>
      {(state) => (
        <>
          <SimpleGrid cols={{ base: 2, sm: 4 }}>
            <Gauge
              label="CPU"
              value={formatPercent(cpu ?? state.cpu)}
              fraction={cpu ?? state.cpu}
              total={plural(state.cpuinfo.cpus, "{{count}} CPU", "{{count}} CPUs")}
            />
            <SpaceGauge label={t("Memory")} space={state.memory} />
            <SpaceGauge label={t("Root disk")} space={state.rootfs} />
            <Stat label={t("Uptime")} value={formatDuration(state.uptime)}>
              {t("Load")} {state.loadavg.join(" · ")}
            </Stat>
          </SimpleGrid>
          <SimpleGrid cols={{ base: 1, sm: enabled ? 2 : 1 }}>
            <System state={state} info={info} />
            {info && <Fencing info={info} />}
          </SimpleGrid>
          <Charts node={node} />
        </>
      )}
    </Loaded>
  );
}
