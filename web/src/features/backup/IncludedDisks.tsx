import { Stack, Text } from "@mantine/core";

import { useGet } from "@/api";
import { t } from "@/i18n";
import { CloseAction, DataTable, Dialog, Empty, GuestLink, Loaded, Paged, Panel, Status } from "@/ui";

import { type Job, jobPath } from "./jobs";

interface IncludedGuest {
  id: number;
  type: "qemu" | "lxc" | "unknown";
  children?: { id: string; name: string; included: boolean | number; reason: string }[];
}

function Disks({ guest }: { guest: IncludedGuest }) {
  if (guest.type === "unknown") return <Status tone="warn">{t("Guest not found")}</Status>;
  if (!guest.children?.length) return t("No disks");
  return (
    <Stack gap={6}>
      {guest.children.map(({ id, name, included, reason }) => (
        <Text key={id} size="sm" style={{ overflowWrap: "anywhere" }}>
          <Status tone={included ? "good" : "warn"}>{included ? t("Included") : t("Excluded")}</Status>{" "}
          {id.replace(/^\d+:/, "")} · {name}
          {!included && ` (${reason})`}
        </Text>
      ))}
    </Stack>
  );
}

/** The guests that a job selects now, and which of their disks it backs up. */
export function IncludedDisks({ job }: { job: Job }) {
  const query = useGet<{ children?: IncludedGuest[] }>(`${jobPath(job.id)}/included_volumes`, undefined, {
    poll: false,
  });
  return (
    <Dialog title={t("Disks of backup job {{id}}", { id: job.id })} size="lg">
      <Loaded query={query}>
        {({ children }) => (
          <Panel flush>
            <Paged rows={children ?? []}>
              {(rows) => (
                <DataTable
                  label={t("Guests")}
                  rows={rows}
                  rowKey={({ id }) => id}
                  empty={<Empty title={t("No guests")} />}
                  columns={[
                    { title: t("Guest"), render: ({ id }) => <GuestLink vmid={id} tab="hardware" /> },
                    { title: t("Disks"), render: (guest) => <Disks guest={guest} /> },
                  ]}
                />
              )}
            </Paged>
          </Panel>
        )}
      </Loaded>
      <CloseAction />
    </Dialog>
  );
}
