import { SimpleGrid } from "@mantine/core";

import {
  api,
  type Guest,
  guestAcl,
  guestPath,
  isActive,
  isContainer,
  setOrDelete,
  splitList,
  useCan,
  useGuestAddresses,
  useGuestConfig,
} from "@/api";
import { plural, t } from "@/i18n";
import {
  Chart,
  formatBytes,
  formatDuration,
  formatPercent,
  formatRate,
  fromSamples,
  Gauge,
  HaStatus,
  Loaded,
  NodeLink,
  Notes,
  Notice,
  noValue,
  Panel,
  Properties,
  Stat,
  Status,
  UsageCharts,
} from "@/ui";

import { LoginPanel } from "./LoginPanel";

function Charts({ guest }: { guest: Guest }) {
  return (
    <UsageCharts basePath={guestPath(guest)}>
      {(samples) => (
        <>
          <Chart title="CPU" format={formatPercent} minRange={0.05} {...fromSamples(samples, { cpu: t("Used") })} />
          <Chart
            title={t("Memory")}
            format={formatBytes}
            binary
            minRange={guest.maxmem}
            {...fromSamples(samples, { mem: t("Used") })}
          />
          <Chart
            title={t("Disk")}
            format={formatRate}
            binary
            minRange={1024}
            {...fromSamples(samples, { diskread: t("Read"), diskwrite: t("Write") })}
          />
        </>
      )}
    </UsageCharts>
  );
}

function Isolation({ guest }: { guest: Guest }) {
  const config = useGuestConfig(guest).data;
  if (!config) return noValue;
  return Number(config.unprivileged) === 1 ? t("Unprivileged") : <Status tone="warn">{t("Privileged")}</Status>;
}

function Details({ guest }: { guest: Guest }) {
  const { ips = [], macs = [] } = useGuestAddresses().data?.find(({ vmid }) => vmid === guest.vmid) ?? {};
  const unreported = isContainer(guest) ? t("None") : t("Not reported by the guest agent");
  return (
    <Panel title={t("Details")}>
      <Properties
        rows={[
          [t("Node"), <NodeLink key="node" node={guest.node} />],
          [t("High availability"), guest.hastate ? <HaStatus key="ha" state={guest.hastate} /> : t("Not managed")],
          [t("IP addresses"), ips.join(", ") || (isActive(guest) && unreported)],
          [t("MAC addresses"), macs.join(", ")],
          [t("Isolation"), isContainer(guest) && <Isolation key="isolation" guest={guest} />],
          [t("Pool"), guest.pool],
          [t("Lock"), guest.lock],
        ]}
      />
    </Panel>
  );
}

function GuestNotes({ guest }: { guest: Guest }) {
  const config = useGuestConfig(guest);
  const can = useCan();
  const save = (description: string) => api.put(`${guestPath(guest)}/config`, setOrDelete({ description }));
  return (
    <Loaded query={config}>
      {({ description }) => (
        <Notes
          text={String(description ?? "").trimEnd()}
          onSave={can(guestAcl(guest), "VM.Config.Options") ? save : undefined}
        />
      )}
    </Loaded>
  );
}

function Warnings({ guest }: { guest: Guest }) {
  const conflicts = useGuestAddresses().data?.find(({ vmid }) => vmid === guest.vmid)?.conflicts;
  const limits = splitList(guest["unenforced-limits"]).join(", ");
  return (
    <>
      {conflicts && (
        <Notice tone="warn" title={t("Address conflict")}>
          {t("Another running guest also uses {{addresses}}.", { addresses: conflicts.join(", ") })}{" "}
          {t("Stop one of them, or change its address.")}
        </Notice>
      )}
      {limits && (
        <Notice tone="warn" title={t("Some limits do not apply")}>
          {t(
            "Node {{node}} lacks the cgroup controllers for these limits, so the container can exceed them: {{limits}}.",
            { node: guest.node, limits },
          )}
        </Notice>
      )}
    </>
  );
}

export function Summary({ guest }: { guest: Guest }) {
  const active = isActive(guest);
  const reachable = guest.status !== "unknown";
  const cpus = isContainer(guest)
    ? plural(guest.maxcpu, "{{count}} core", "{{count}} cores")
    : plural(guest.maxcpu, "{{count}} vCPU", "{{count}} vCPUs");
  return (
    <>
      <Warnings guest={guest} />
      <SimpleGrid cols={{ base: 2, sm: 4 }}>
        {active ? (
          <>
            <Gauge label="CPU" value={formatPercent(guest.cpu)} fraction={guest.cpu} total={cpus} />
            <Gauge
              label={t("Memory")}
              value={formatBytes(guest.mem)}
              fraction={guest.mem / guest.maxmem}
              total={formatBytes(guest.maxmem)}
              plain
            />
          </>
        ) : (
          <>
            <Stat label="CPU" value={cpus} />
            <Stat label={t("Memory")} value={formatBytes(guest.maxmem)} />
          </>
        )}
        <Stat
          label={isContainer(guest) ? t("Root disk") : t("Boot disk")}
          value={guest.maxdisk ? formatBytes(guest.maxdisk) : noValue}
        />
        <Stat label={t("Uptime")} value={active ? formatDuration(guest.uptime) : noValue} />
      </SimpleGrid>
      <SimpleGrid cols={{ base: 1, sm: 2 }}>
        <Details guest={guest} />
        {reachable && <GuestNotes guest={guest} />}
      </SimpleGrid>
      {reachable && !guest.template && <LoginPanel guest={guest} />}
      {reachable && !guest.template && <Charts guest={guest} />}
    </>
  );
}
