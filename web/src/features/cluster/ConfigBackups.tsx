import { Button } from "@mantine/core";
import { IconDownload, IconHistory } from "@tabler/icons-react";

import { api, useGet, useIsRoot, useSession } from "@/api";
import type { ConfigSnapshot } from "@/api/wire";
import { t } from "@/i18n";
import { DataTable, Empty, formatBytes, formatTime, Loaded, notifyError, Panel, Status } from "@/ui";

/** Saves a snapshot, or the current configuration, as a file. */
async function download(snapshot?: string) {
  try {
    const { filename, data } = await api.post<{ filename: string; data: string }>("/sauh/cluster/backup", { snapshot });
    const bytes = Uint8Array.from(atob(data), (char) => char.charCodeAt(0));
    const link = document.createElement("a");
    link.href = URL.createObjectURL(new Blob([bytes], { type: "application/gzip" }));
    link.download = filename;
    link.click();
    // The browser reads the file after the click has returned.
    setTimeout(() => URL.revokeObjectURL(link.href), 60_000);
  } catch (error) {
    notifyError(t("Download backup"), error);
  }
}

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
