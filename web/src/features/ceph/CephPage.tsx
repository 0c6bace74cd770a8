import { Button } from "@mantine/core";
import { IconTopologyStar3 } from "@tabler/icons-react";
import { Link } from "wouter";

import { useCan, useGet, useSession } from "@/api";
import { t } from "@/i18n";
import { Empty, errorText, Loaded, Notice, Page, PageTabs, Panel, Status, TextLink } from "@/ui";

import { CrushTab } from "./CrushTab";
import { HealthBadge, HealthTab } from "./HealthTab";
import { LogTab } from "./LogTab";
import { MissingPackages } from "./MissingPackages";
import { MonitorsTab } from "./MonitorsTab";
import { OsdsTab } from "./OsdsTab";
import { PoolsTab } from "./PoolsTab";
import { useCephStatus } from "./reports";
import { savedPlan } from "./setup/plan";
import { SetupPage } from "./setup/SetupPage";
import { cephPath, type LocalState, useCephNodes, useMayModify } from "./state";

export default function CephPage({ tab }: { tab?: string }) {
  const local = useGet<LocalState>(`${cephPath(useSession().node)}/status`, { local: true });
  if (local.data && tab === "setup") return <SetupPage local={local.data} />;
  if (local.data?.initialized || local.data?.external) return <Cluster local={local.data} tab={tab} />;
  return (
    <Page title="Ceph" status={local.data && <Status tone="neutral">{t("Not set up")}</Status>}>
      <Loaded query={local}>{() => <NotSetUp />}</Loaded>
    </Page>
  );
}

function NotSetUp() {
  const setUp = useMayModify() && (
    <Button component={Link} href="/ceph/setup">
      {t("Set up Ceph")}
    </Button>
  );
  return (
    <>
      <MissingPackages />
      <Panel flush>
        <Empty icon={IconTopologyStar3} title={t("Ceph is not set up in this cluster")} action={setUp}>
          {t(
            "Ceph turns unused disks of the nodes into shared, replicated storage. Guests on it migrate without copying their disks, and lose no data when a node fails.",
          )}
        </Empty>
      </Panel>
    </>
  );
}

function Cluster({ local, tab }: { local: LocalState; tab: string | undefined }) {
  const { nodes, daemons, loading } = useCephNodes();
  const mayModify = useMayModify();
  const mayReadLog = useCan().anywhere("Sys.Syslog");
  const allKnown = !loading && !local.external && nodes.every(({ state }) => state);
  const lacks = (kind: string) => allKnown && !daemons.some((daemon) => daemon.kind === kind);
  const usable = local.external || (local.installed && !lacks("mon"));
  const status = useCephStatus(usable);
  // A query without data loses its error while it is refetched.
  const unreachable = usable && status.errorUpdatedAt > status.dataUpdatedAt;
  const incomplete = !local.external && (savedPlan() !== undefined || lacks("mon") || lacks("osd"));

  const resume = mayModify && (
    <Button component={Link} href="/ceph/setup" variant="default">
      {t("Continue setup")}
    </Button>
  );
  const badge = unreachable ? (
    <Status tone="bad">{t("Unreachable")}</Status>
  ) : (
    status.data && <HealthBadge health={status.data.health.status} />
  );
  return (
    <Page
      title="Ceph"
      status={badge}
      description={local.external && t("This node is a client of a Ceph cluster that Sauh does not manage.")}
    >
      {!local.installed && !local.external && <MissingPackages />}
      {incomplete && (
        <Notice tone="warn" title={t("The setup is not complete")} action={resume}>
          {t("Guests cannot use Ceph until it has a monitor, a manager, OSDs and a pool.")}
        </Notice>
      )}
      {unreachable && (
        <Notice tone="bad" title={t("Ceph is unreachable")}>
          {status.error && <div>{errorText(status.error)}</div>}
          {t("A majority of the monitors must be running.")}{" "}
          <TextLink to="/ceph/monitors">{t("Check the monitors")}</TextLink>
        </Notice>
      )}
      {usable && (
        <PageTabs
          base="/ceph"
          current={tab}
          tabs={[
            { id: "", label: t("Health"), content: <HealthTab status={status} /> },
            { id: "monitors", label: t("Monitors and managers"), content: <MonitorsTab managed={!local.external} /> },
            { id: "osds", label: t("OSDs"), content: <OsdsTab managed={!local.external} /> },
            { id: "pools", label: t("Pools"), content: <PoolsTab local={local} /> },
            { id: "crush", label: t("CRUSH tree"), content: <CrushTab /> },
            { id: "log", label: t("Log"), content: <LogTab />, hidden: !mayReadLog },
          ]}
        />
      )}
    </Page>
  );
}
