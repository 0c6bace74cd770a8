import { Group } from "@mantine/core";
import { lazy } from "react";

import { type Guest, guestAcl, isContainer, useCan, useResources } from "@/api";
import { t } from "@/i18n";
import { GuestStatus, href, Loaded, NodeLink, NotFound, Notice, Page, PageTabs, sentence, type Tab, Tags } from "@/ui";

import { GuestButtons } from "./GuestActions";
import { useLiveGuest } from "./status";
import { Summary } from "./Summary";

const AuditTrail = lazy(() => import("@/features/audit/AuditTrail"));
const CloudInitTab = lazy(() => import("@/features/hardware/CloudInitTab"));
const ConsoleTab = lazy(() => import("@/features/console/ConsoleTab"));
const DnsTab = lazy(() => import("@/features/hardware/container/DnsTab"));
const GuestBackupsTab = lazy(() => import("@/features/backup/GuestBackupsTab"));
const GuestFirewallTab = lazy(() => import("@/features/firewall/GuestFirewallTab"));
const GuestForwardsTab = lazy(() => import("@/features/networks/GuestForwardsTab"));
const GuestHaTab = lazy(() => import("@/features/ha/GuestHaTab"));
const GuestReplicationTab = lazy(() => import("@/features/replication/GuestReplicationTab"));
const HardwareTab = lazy(() => import("@/features/hardware/HardwareTab"));
const NetworkTab = lazy(() => import("@/features/hardware/container/NetworkTab"));
const OptionsTab = lazy(() => import("@/features/hardware/OptionsTab"));
const PermissionsPanel = lazy(() => import("@/features/access/PermissionsPanel"));
const ResourcesTab = lazy(() => import("@/features/hardware/container/ResourcesTab"));
const Snapshots = lazy(() => import("./Snapshots"));
const TaskHistory = lazy(() => import("@/features/tasks/TaskHistory"));

function vmTabs(guest: Guest): Tab[] {
  return [
    { id: "hardware", label: t("Hardware"), content: <HardwareTab guest={guest} /> },
    { id: "cloud-init", label: "Cloud-init", content: <CloudInitTab guest={guest} /> },
  ];
}

function containerTabs(guest: Guest): Tab[] {
  return [
    { id: "resources", label: t("Resources"), content: <ResourcesTab guest={guest} /> },
    { id: "network", label: t("Network"), content: <NetworkTab guest={guest} /> },
    { id: "dns", label: "DNS", content: <DnsTab guest={guest} /> },
  ];
}

/** The tree keeps the tab when switching guests, so map between the tabs of VMs and their container counterparts. */
function tabOf(guest: Guest, tab = ""): string {
  const counterparts = new Map(
    isContainer(guest)
      ? [
          ["hardware", "resources"],
          ["cloud-init", "network"],
        ]
      : [
          ["resources", "hardware"],
          ["network", "hardware"],
          ["dns", "cloud-init"],
        ],
  );
  return counterparts.get(tab) ?? tab;
}

function Content({ listed, tab }: { listed: Guest; tab?: string }) {
  const guest = useLiveGuest(listed);
  const can = useCan();
  const acl = guestAcl(guest);
  const template = guest.template === 1;
  const container = isContainer(guest);
  const description = (
    <Group gap="4px 12px">
      <span>
        {container ? t("Container {{vmid}} on", { vmid: guest.vmid }) : t("VM {{vmid}} on", { vmid: guest.vmid })}{" "}
        <NodeLink node={guest.node} />
      </span>
      <Tags tags={guest.tags} />
    </Group>
  );
  return (
    <Page
      title={guest.name}
      status={<GuestStatus guest={guest} />}
      description={description}
      actions={<GuestButtons guest={guest} />}
    >
      {guest.status === "unknown" ? (
        <Notice tone="warn" title={t("Node {{node}} does not respond", { node: guest.node })}>
          {guest.hastate
            ? t("HA restarts this guest on another node once its node is fenced.")
            : t("The state of this guest is unknown. It is not HA-managed, so it stays on its node.")}
        </Notice>
      ) : (
        guest.reason && <Notice tone="warn">{sentence(guest.reason)}</Notice>
      )}
      {guest.qmpstatus === "io-error" && (
        <Notice tone="warn" title={t("Waiting for storage")}>
          {t("A storage of this guest is full or has failed. The guest continues by itself when the storage is back.")}
        </Notice>
      )}
      {guest.qmpstatus === "read-only" && (
        <Notice tone="warn" title={t("A file system is read-only")}>
          {t("The kernel has found an error on a volume. Reboot the container to make it writable again.")}
        </Notice>
      )}
      <PageTabs
        base={href.guest(guest.vmid)}
        current={tabOf(guest, tab)}
        tabs={[
          { id: "", label: t("Summary"), content: <Summary guest={guest} /> },
          {
            id: "console",
            label: t("Console"),
            content: <ConsoleTab guest={guest} />,
            hidden: template || !can(acl, "VM.Console"),
          },
          ...(container ? containerTabs(guest) : vmTabs(guest)),
          { id: "options", label: t("Options"), content: <OptionsTab guest={guest} /> },
          { id: "snapshots", label: t("Snapshots"), content: <Snapshots guest={guest} />, hidden: template },
          { id: "backups", label: t("Backups"), content: <GuestBackupsTab guest={guest} /> },
          {
            id: "ha",
            label: "HA",
            content: <GuestHaTab guest={guest} />,
            hidden: template || !can("/", "Sys.Audit"),
          },
          { id: "replication", label: t("Replication"), content: <GuestReplicationTab guest={guest} /> },
          { id: "forwards", label: t("Port forwards"), content: <GuestForwardsTab guest={guest} />, hidden: template },
          { id: "firewall", label: t("Firewall"), content: <GuestFirewallTab guest={guest} /> },
          { id: "tasks", label: t("Tasks"), content: <TaskHistory vmid={guest.vmid} /> },
          { id: "audit", label: t("Audit trail"), content: <AuditTrail vmid={guest.vmid} /> },
          {
            id: "permissions",
            label: t("Permissions"),
            content: <PermissionsPanel aclPath={acl} />,
            hidden: !can(acl, "Permissions.Modify", "VM.Allocate"),
          },
        ]}
      />
    </Page>
  );
}

export default function GuestPage({ vmid, tab }: { vmid: number; tab?: string }) {
  const { guests, query } = useResources();
  const guest = guests.find((one) => one.vmid === vmid);
  if (guest) return <Content listed={guest} tab={tab} />;
  return (
    <Page title={t("Guest {{vmid}}", { vmid })}>
      <Loaded query={query}>{() => <NotFound title={t("Guest not found")} />}</Loaded>
    </Page>
  );
}
