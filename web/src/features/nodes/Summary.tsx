import { SimpleGrid } from "@mantine/core";

import { path, useCan, useGet, useResources } from "@/api";
import type { NodeInfo } from "@/api/wire";
import { plural, t } from "@/i18n";
import {
  Chart,
  formatBytes,
  formatDuration,
  formatNumber,
  formatPercent,
  formatUsage,
  fromSamples,
  Gauge,
  Loaded,
  Panel,
  Properties,
  sentence,
  Stat,
  Status,
  UsageCharts,
} from "@/ui";

import { Store } from "./Store";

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
  "current-kernel": { release: string };
  "boot-info": { mode: string };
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
          ["Sauh", info?.version],
          ["QEMU", info?.qemu],
          [t("Kernel"), state["current-kernel"].release],
          ["CPU", [state.cpuinfo.model, info?.cpu_level].filter(Boolean).join(", ")],
          [t("Virtualization"), info?.accel && (info.accel === "kvm" ? "KVM" : emulated)],
          [t("Firmware"), state["boot-info"].mode === "efi" ? "UEFI" : "BIOS"],
          [t("Swap"), state.swap.total > 0 && formatUsage(state.swap.used, state.swap.total)],
          [t("Saved by KSM"), state.ksm.shared > 0 && formatBytes(state.ksm.shared)],
        ]}
      />
    </Panel>
  );
}

function Charts({ node }: { node: string }) {
  return (
    <UsageCharts basePath={path`/nodes/${node}`}>
      {(samples) => (
        <>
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
        </>
      )}
    </UsageCharts>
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
          {info?.store && <Store store={info.store} />}
          <Charts node={node} />
        </>
      )}
    </Loaded>
  );
}
