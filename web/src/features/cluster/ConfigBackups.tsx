import { Button } from "@mantine/core";
import { IconDownload, IconHistory } from "@tabler/icons-react";

import { useGet, useIsRoot, useSession } from "@/api";
import type { ConfigSnapshot } from "@/api/wire";
import { t } from "@/i18n";
import { DataTable, Empty, formatBytes, formatTime, Loaded, Panel, Status } from "@/ui";

import { downloadConfig } from "./download";

/** Saves a snapshot, or the current configuration, as a file. */
const download = (snapshot?: string) => downloadConfig("/sauh/cluster/backup", { snapshot });

export function ConfigBackups() {
  const query = useGet<ConfigSnapshot[]>("/sauh/cluster/snapshots", undefined, { poll: 60_000, live: false });
  const { node } = useSession();
  const root = useIsRoot();
  return (
    <Panel
      title={t("Configuration backups")}
      description={t(
        "Saved by {{node}} after changes, for sauh cluster restore. They contain all secrets, so only root@pam can download them.",
        { node },
      )}
      actions={
        root && (
          <Button
            variant="default"
            leftSection={<IconDownload size={15} aria-hidden />}
            onClick={() => void download()}
          >
            {t("Download backup")}
          </Button>
        )
      }
      flush
    >
      <Loaded query={query}>
        {(snapshots) => (
          <DataTable
            label={t("Configuration backups")}
            rows={snapshots}
            rowKey={({ name }) => name}
            empty={<Empty icon={IconHistory} title={t("No configuration snapshots")} />}
            actions={
              root
                ? ({ name }) => [
                    { label: t("Download backup"), icon: IconDownload, onClick: () => void download(name) },
                  ]
                : undefined
            }
            columns={[
              { title: t("Saved"), render: ({ time }) => formatTime(time) },
              { title: t("Name"), render: ({ name }) => name, wide: true },
              {
                title: t("Size"),
                render: ({ size, error }) => (error ? <Status tone="bad">{error}</Status> : formatBytes(size)),
              },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}
