import { Button } from "@mantine/core";
import { IconCopy, IconPlus } from "@tabler/icons-react";

import { t } from "@/i18n";
import { Empty, Loaded, openDialog, Page, Panel } from "@/ui";

import { useMayReplicate } from "./eligibility";
import { Failovers } from "./Failover";
import { useJobs } from "./jobs";
import { JobTable } from "./JobTable";
import ReplicationJobDialog from "./ReplicationJobDialog";

export default function ReplicationPage() {
  const query = useJobs();
  const add = useMayReplicate() && (
    <Button leftSection={<IconPlus size={15} aria-hidden />} onClick={() => openDialog(<ReplicationJobDialog />)}>
      {t("Add job")}
    </Button>
  );
  const empty = (
    <Empty icon={IconCopy} title={t("No replication jobs")}>
      {t("A job copies a guest's local disks to another node, where it can restart if its node fails.")}
    </Empty>
  );
  return (
    <Page
      title={t("Replication")}
      description={t("The lag is the period of writes that a failover would lose now.")}
      actions={add}
    >
      <Panel flush>
        <Loaded query={query}>{(jobs) => <JobTable jobs={jobs} showGuest empty={empty} />}</Loaded>
      </Panel>
      <Failovers />
    </Page>
  );
}
