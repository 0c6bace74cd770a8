import { Box, Stack, Text } from "@mantine/core";
import { IconDatabase } from "@tabler/icons-react";

import { byName, splitList, useResources } from "@/api";
import { t } from "@/i18n";
import { AddButton, type Column, DataTable, Empty, href, Loaded, Page, Panel, TextLink, Usage } from "@/ui";

import { useMayConfigure, useStorageActions } from "./actions";
import { nodeStates, StorageStatus, totalSpace } from "./status";
import { StorageDialog } from "./StorageDialog";
import { contentName, contentsOf, type StorageConfig, typeName, useStorageConfigs } from "./storages";

const nowrap = { whiteSpace: "nowrap" } as const;

export default function StorageListPage() {
  const query = useStorageConfigs();
  const resources = useResources();
  const actions = useStorageActions();
  const space = (config: StorageConfig) => totalSpace(config, nodeStates(config, resources));
  const usage = (config: StorageConfig) => (
    <Usage {...space(config)} label={t("Usage of {{name}}", { name: config.storage })} />
  );
  const add = useMayConfigure() && <AddButton label={t("Add storage")} dialog={<StorageDialog />} />;
  const columns: Column<StorageConfig>[] = [
    {
      title: t("Name"),
      sort: ({ storage }) => storage,
      render: ({ storage }) => (
        <span style={nowrap}>
          <TextLink to={href.storage(storage)}>{storage}</TextLink>
        </span>
      ),
    },
    {
      title: t("Type"),
      wide: true,
      sort: ({ type }) => typeName(type),
      render: ({ type, shared }) => (
        <>
          <span style={nowrap}>{typeName(type)}</span>
          <Text size="xs" c="dimmed">
            {shared ? t("Shared") : t("Local")}
          </Text>
        </>
      ),
    },
    {
      title: t("Content"),
      wide: true,
      render: (config) => contentsOf(config).map(contentName).join(", ") || t("None"),
    },
    { title: t("Nodes"), wide: true, width: 120, render: ({ nodes }) => splitList(nodes).join(", ") || t("All") },
    {
      title: t("Status"),
      render: (config) => (
        <Stack gap={6}>
          <StorageStatus config={config} states={nodeStates(config, resources)} />
          <Box hiddenFrom="sm">{usage(config)}</Box>
        </Stack>
      ),
    },
    {
      title: t("Usage"),
      wide: true,
      width: "20%",
      sort: (config) => space(config).used / (space(config).total || 1),
      render: usage,
    },
  ];
  const empty = (
    <Empty icon={IconDatabase} title={t("No storage")}>
      {t("A storage holds guest disks, backups, ISO images, cloud images and container templates.")}
    </Empty>
  );
  return (
    <Page title={t("Storage")} actions={add}>
      <Panel flush>
        <Loaded query={query}>
          {(configs) => (
            <Loaded query={resources.query}>
              {() => (
                <DataTable
                  label={t("Storage")}
                  rows={configs.toSorted((a, b) => byName(a.storage, b.storage))}
                  rowKey={({ storage }) => storage}
                  {...{ columns, actions, empty }}
                />
              )}
            </Loaded>
          )}
        </Loaded>
      </Panel>
    </Page>
  );
}
