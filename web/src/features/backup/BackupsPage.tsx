import { IconCircleCheck } from "@tabler/icons-react";

import { acceptsContent, useResources } from "@/api";
import { t } from "@/i18n";
import { AddButton, DataTable, Empty, GuestLink, Loaded, Page, Paged, Panel } from "@/ui";

import JobDialog from "./JobDialog";
import { useJobs, useMayEditJobs, useUncovered } from "./jobs";
import { JobTable } from "./JobTable";
import { NoStorage } from "./NoStorage";
import { useTargets } from "./options";

function Uncovered({ mayAdd }: { mayAdd: boolean }) {
  const query = useUncovered();
  const vmids = query.data?.map(({ vmid }) => vmid) ?? [];
  const add = mayAdd && vmids.length > 0 && (
    <AddButton secondary label={t("Add job for these guests")} dialog={<JobDialog vmids={vmids} />} />
  );
  return (
    <Panel title={t("Guests without a backup job")} actions={add} flush>
      <Loaded query={query}>
        {(guests) => (
          <Paged rows={guests.toSorted((a, b) => a.vmid - b.vmid)}>
            {(rows) => (
              <DataTable
                label={t("Guests without a backup job")}
                rows={rows}
                rowKey={({ vmid }) => vmid}
                empty={<Empty icon={IconCircleCheck} title={t("Every guest has a backup job")} />}
                columns={[
                  { title: t("Guest"), render: ({ vmid }) => <GuestLink vmid={vmid} tab="backups" /> },
                  { title: t("Type"), render: ({ type }) => (type === "lxc" ? t("Container") : "VM") },
                ]}
              />
            )}
          </Paged>
        )}
      </Loaded>
    </Panel>
  );
}

export default function BackupsPage() {
  const query = useJobs();
  const resources = useResources();
  const hasTarget = useTargets().length > 0;
  const mayAdd = useMayEditJobs() && hasTarget;
  const noStorage = resources.query.isSuccess && !resources.storages.some((one) => acceptsContent(one, "backup"));
  return (
    <Page
      title={t("Backups")}
      description={t("To restore a backup, open the Backups tab of its guest or of its storage.")}
      actions={mayAdd && <AddButton label={t("Add job")} dialog={<JobDialog />} />}
    >
      <Panel title={t("Backup jobs")} flush>
        <Loaded query={query}>
          {(jobs) => (jobs.length === 0 && noStorage ? <NoStorage /> : <JobTable jobs={jobs} />)}
        </Loaded>
      </Panel>
      <Uncovered mayAdd={mayAdd} />
    </Page>
  );
}
