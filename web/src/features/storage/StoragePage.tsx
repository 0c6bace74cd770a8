import { NativeSelect } from "@mantine/core";
import { lazy } from "react";
import { useLocation } from "wouter";

import { path, useCan, useResources, useSession } from "@/api";
import { t } from "@/i18n";
import { ActionMenu, href, Loaded, NotFound, Notice, Page, PageTabs, useUrlState } from "@/ui";

import { useStorageActions } from "./actions";
import { Content } from "./Content";
import { type NodeState, nodeStates, StorageBadge, useReason } from "./status";
import {
  contentName,
  contentsOf,
  listOf,
  storageAcl,
  type StorageConfig,
  typeName,
  useStorageConfigs,
} from "./storages";
import { Summary } from "./Summary";

const PermissionsPanel = lazy(() => import("@/features/access/PermissionsPanel"));
const StorageBackups = lazy(() => import("@/features/backup/StorageBackups"));

const tabIds: Record<string, string> = {
  images: "disks",
  import: "cloud-images",
  vztmpl: "templates",
  backup: "backups",
};

function Inactive({ state }: { state: NodeState }) {
  return (
    <Notice tone="warn" title={t("The storage is inactive on {{node}}", { node: state.node })}>
      {useReason(state)}
    </Notice>
  );
}

function Details({ config, tab }: { config: StorageConfig; tab?: string }) {
  const can = useCan();
  const local = useSession().node;
  const [, navigate] = useLocation();
  const actions = useStorageActions(() => navigate("/storage"));
  const states = nodeStates(config, useResources());
  const [wanted, setWanted] = useUrlState("node");
  const active = states.filter((one) => one.active);
  // An upload to this node needs no forwarding.
  const state =
    states.find(({ node }) => node === wanted) ?? active.find(({ node }) => node === local) ?? active[0] ?? states[0];
  const acl = storageAcl(config.storage);

  const contentView = (content: string) => {
    if (config.disable) return <Notice>{t("Enable the storage to see its content.")}</Notice>;
    if (!state) return <Notice tone="warn">{t("None of the storage's nodes is in the cluster.")}</Notice>;
    if (!state.active) return <Inactive state={state} />;
    if (content === "backup") return <StorageBackups config={config} node={state.node} />;
    return <Content config={config} state={state} content={content} />;
  };
  const controls = (
    <>
      {states.length > 1 && (
        <NativeSelect
          size="xs"
          aria-label={t("Node")}
          data={states.map(({ node }) => ({ value: node, label: t("On {{node}}", { node }) }))}
          value={state?.node}
          onChange={({ currentTarget }) => setWanted(currentTarget.value)}
        />
      )}
      <ActionMenu name={config.storage} actions={actions(config)} outlined />
    </>
  );
  return (
    <Page
      title={config.storage}
      status={<StorageBadge config={config} states={states} />}
      description={`${typeName(config.type)} · ${config.shared ? t("Shared by its nodes") : t("Each node has its own data")}`}
      actions={controls}
    >
      <PageTabs
        base={href.storage(config.storage)}
        search={wanted && path`?node=${wanted}`}
        current={tab}
        tabs={[
          { id: "", label: t("Summary"), content: <Summary config={config} states={states} current={state} /> },
          ...[...new Set(contentsOf(config).map(listOf))].map((content) => ({
            id: tabIds[content] ?? content,
            label: contentName(content),
            content: contentView(content),
          })),
          {
            id: "permissions",
            label: t("Permissions"),
            content: <PermissionsPanel aclPath={acl} />,
            hidden: !can(acl, "Permissions.Modify", "Datastore.Allocate"),
          },
        ]}
      />
    </Page>
  );
}

export default function StoragePage({ storage, tab }: { storage: string; tab?: string }) {
  const query = useStorageConfigs();
  const resources = useResources().query;
  const config = query.data?.find((one) => one.storage === storage);
  if (config && resources.data) return <Details config={config} tab={tab} />;
  return (
    <Page title={storage}>
      <Loaded query={config ? resources : query}>{() => <NotFound title={t("Storage not found")} />}</Loaded>
    </Page>
  );
}
