import { Button } from "@mantine/core";
import { IconPlugConnectedX } from "@tabler/icons-react";
import { lazy, type ReactNode, Suspense } from "react";

import { api, type ClusterNode, path, setOrDelete, useCan, useGet, useHaNodes, useIsRoot, useResources } from "@/api";
import { t } from "@/i18n";
import {
  Empty,
  href,
  Loaded,
  NodeMode,
  NodeStatus,
  Notes,
  NotFound,
  openDialog,
  Page,
  PageTabs,
  Panel,
  Status,
  type Tab,
  TextLink,
} from "@/ui";

import { Addresses } from "./Addresses";
import { Certificates } from "./Certificates";
import { Journal } from "./Journal";
import { Network } from "./Network";
import { NodeActions } from "./NodeActions";
import { RemoveNodeDialog } from "./RemoveNodeDialog";
import { Services } from "./Services";
import { Summary } from "./Summary";
import { Time } from "./Time";
import { Updates } from "./Updates";

const MaintenanceButton = lazy(() => import("@/features/ha/MaintenanceButton"));
const NodeDisksTab = lazy(() => import("@/features/disks/NodeDisksTab"));
const NodeFirewallTab = lazy(() => import("@/features/firewall/NodeFirewallTab"));
const NodeGuestsTab = lazy(() => import("@/features/guestlist/NodeGuestsTab"));
const NodeShellTab = lazy(() => import("@/features/console/NodeShellTab"));
const TaskHistory = lazy(() => import("@/features/tasks/TaskHistory"));

function NodeNotes({ node }: { node: string }) {
  const config = path`/nodes/${node}/config`;
  const query = useGet<{ description?: string; digest: string }>(config);
  const mayEdit = useCan()("/", "Sys.Modify");
  return (
    <Loaded query={query}>
      {({ description = "", digest }) => (
        <Notes
          text={description}
          onSave={mayEdit ? (text) => api.put(config, { ...setOrDelete({ description: text }), digest }) : undefined}
        />
      )}
    </Loaded>
  );
}

function Offline({ node }: { node: string }) {
  return (
    <Panel>
      <Empty
        icon={IconPlugConnectedX}
        title={t("Node {{node}} is offline", { node })}
        action={<TextLink to={href.node(node, "guests")}>{t("Show its guests")}</TextLink>}
      >
        {t("Check its power and network. This page updates when the node is back.")}
      </Empty>
    </Panel>
  );
}

function NodeView({ of: { node, status, witness }, tab }: { of: ClusterNode; tab?: string }) {
  const online = status === "online";
  const can = useCan();
  const isRoot = useIsRoot();
  const acl = `/nodes/${node}`;
  const audit = can(acl, "Sys.Audit");
  const mode = useHaNodes()(node)?.mode;
  /** A tab whose data only the node itself can provide. */
  const own = (id: string, label: string, allowed: boolean, content: ReactNode): Tab => ({
    id,
    label,
    hidden: !allowed,
    content: online ? content : <Offline node={node} />,
  });
  return (
    <Page
      title={node}
      status={
        <>
          <NodeStatus online={online} />
          <NodeMode mode={mode} />
          {witness && <Status tone="neutral">{t("Witness")}</Status>}
        </>
      }
      actions={
        <>
          <Suspense>
            <MaintenanceButton node={node} />
          </Suspense>
          {online && <NodeActions node={node} />}
          {!online && isRoot && (
            <Button variant="default" onClick={() => openDialog(<RemoveNodeDialog node={node} />)}>
              {t("Remove from cluster")}
            </Button>
          )}
        </>
      }
    >
      <PageTabs
        base={href.node(node)}
        current={tab}
        tabs={[
          own("", t("Summary"), audit, <Summary node={node} />),
          { id: "guests", label: t("Guests"), hidden: !!witness, content: <NodeGuestsTab node={node} /> },
          own("shell", t("Shell"), can(acl, "Sys.Console"), <NodeShellTab node={node} />),
          own("disks", t("Disks"), audit, <NodeDisksTab node={node} />),
          {
            id: "network",
            label: t("Network"),
            hidden: !audit,
            content: online ? (
              <Network node={node} />
            ) : (
              <>
                <Offline node={node} />
                <Addresses node={node} />
              </>
            ),
          },
          own("firewall", t("Firewall"), audit, <NodeFirewallTab node={node} />),
          own("services", t("Services"), audit, <Services node={node} />),
          own("time", t("Time"), audit, <Time node={node} />),
          own("journal", t("Journal"), can(acl, "Sys.Syslog"), <Journal node={node} />),
          own("updates", t("Updates"), audit, <Updates node={node} />),
          own("certificates", t("Certificates"), audit, <Certificates node={node} />),
          own("tasks", t("Tasks"), true, <TaskHistory node={node} />),
          own("notes", t("Notes"), can("/", "Sys.Audit"), <NodeNotes node={node} />),
        ]}
      />
    </Page>
  );
}

export default function NodePage({ node, tab }: { node: string; tab?: string }) {
  const { nodes, query } = useResources();
  const found = nodes.find((candidate) => candidate.node === node);
  if (found) return <NodeView key={node} of={found} tab={tab} />;
  return <Loaded query={query}>{() => <NotFound title={t("Node not found")} />}</Loaded>;
}
