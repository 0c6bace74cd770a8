import { lazy } from "react";
import { Route, Switch } from "wouter";

import { t } from "@/i18n";
import { NotFound, Page } from "@/ui";

const AccessPage = lazy(() => import("@/features/access/AccessPage"));
const AccountPage = lazy(() => import("@/features/access/AccountPage"));
const AuditPage = lazy(() => import("@/features/audit/AuditPage"));
const BackupsPage = lazy(() => import("@/features/backup/BackupsPage"));
const CephPage = lazy(() => import("@/features/ceph/CephPage"));
const FirewallPage = lazy(() => import("@/features/firewall/FirewallPage"));
const GuestPage = lazy(() => import("@/features/guest/GuestPage"));
const GuestsPage = lazy(() => import("@/features/guestlist/GuestsPage"));
const HaPage = lazy(() => import("@/features/ha/HaPage"));
const ImagesPage = lazy(() => import("@/features/images/ImagesPage"));
const NetworkPage = lazy(() => import("@/features/networks/NetworkPage"));
const NetworksPage = lazy(() => import("@/features/networks/NetworksPage"));
const NodePage = lazy(() => import("@/features/nodes/NodePage"));
const NodesPage = lazy(() => import("@/features/nodes/NodesPage"));
const NotificationsPage = lazy(() => import("@/features/notifications/NotificationsPage"));
const OverviewPage = lazy(() => import("@/features/overview/OverviewPage"));
const ReplicationPage = lazy(() => import("@/features/replication/ReplicationPage"));
const SettingsPage = lazy(() => import("@/features/cluster/SettingsPage"));
const StorageListPage = lazy(() => import("@/features/storage/StorageListPage"));
const StoragePage = lazy(() => import("@/features/storage/StoragePage"));
const TaskPage = lazy(() => import("@/features/tasks/TaskPage"));
const TasksPage = lazy(() => import("@/features/tasks/TasksPage"));

/** The router decodes a path only in part: it leaves reserved characters such as : and @ encoded. */
function decode(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

export function Routes() {
  return (
    <Switch>
      <Route path="/">{() => <OverviewPage />}</Route>
      <Route path="/guests">{() => <GuestsPage />}</Route>
      <Route path="/guests/:vmid/:tab?">{({ vmid, tab }) => <GuestPage vmid={Number(vmid)} tab={tab} />}</Route>
      <Route path="/nodes">{() => <NodesPage />}</Route>
      <Route path="/nodes/:node/:tab?">{({ node, tab }) => <NodePage node={decode(node)} tab={tab} />}</Route>
      <Route path="/ha/:tab?">{({ tab }) => <HaPage tab={tab} />}</Route>
      <Route path="/storage">{() => <StorageListPage />}</Route>
      <Route path="/storage/:storage/:tab?">
        {({ storage, tab }) => <StoragePage storage={decode(storage)} tab={tab} />}
      </Route>
      <Route path="/images/:tab?">{({ tab }) => <ImagesPage tab={tab} />}</Route>
      <Route path="/networks">{() => <NetworksPage />}</Route>
      <Route path="/networks/:name">{({ name }) => <NetworkPage name={decode(name)} />}</Route>
      <Route path="/backups">{() => <BackupsPage />}</Route>
      <Route path="/replication">{() => <ReplicationPage />}</Route>
      <Route path="/ceph/:tab?">{({ tab }) => <CephPage tab={tab} />}</Route>
      <Route path="/firewall/:tab?">{({ tab }) => <FirewallPage tab={tab} />}</Route>
      <Route path="/access/:tab?">{({ tab }) => <AccessPage tab={tab} />}</Route>
      <Route path="/account">{() => <AccountPage />}</Route>
      <Route path="/notifications">{() => <NotificationsPage />}</Route>
      <Route path="/settings/:tab?">{({ tab }) => <SettingsPage tab={tab} />}</Route>
      <Route path="/audit">{() => <AuditPage />}</Route>
      <Route path="/tasks">{() => <TasksPage />}</Route>
      <Route path="/tasks/:upid">{({ upid }) => <TaskPage upid={decode(upid)} />}</Route>
      <Route>
        <Page title={t("Page not found")}>
          <NotFound title={t("Page not found")} />
        </Page>
      </Route>
    </Switch>
  );
}
