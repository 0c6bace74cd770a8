import { Button } from "@mantine/core";
import { IconArchive } from "@tabler/icons-react";

import { type Guest, guestAcl, taskState, useCan } from "@/api";
import { describeSchedule } from "@/features/replication/schedule";
import { taskGuest, taskTitle } from "@/features/tasks/names";
import { useTasks } from "@/features/tasks/TaskTable";
import { t } from "@/i18n";
import {
  type Column,
  Empty,
  errorText,
  href,
  LiveTaskProgress,
  Loading,
  Notice,
  openDialog,
  Panel,
  TextLink,
} from "@/ui";

import BackupDialog from "./BackupDialog";
import { type Backup, sourceName, useGuestBackups } from "./backups";
import { BackupTable } from "./BackupTable";
import JobDialog from "./JobDialog";
import { covers, isEnabled, useJobs, useMayEditJobs, useUncovered } from "./jobs";
import { NoStorage } from "./NoStorage";
import { useTargets } from "./options";

function Coverage({ guest, mayAdd }: { guest: Guest; mayAdd: boolean }) {
  const jobs = useJobs().data?.filter((job) => isEnabled(job) && !job.problem && covers(job, guest));
  // The server also knows whether a job's storage is available to the guest's node.
  const uncovered = useUncovered().data?.some(({ vmid }) => vmid === guest.vmid);
  if (!jobs) return null;
  if (uncovered || jobs.length === 0) {
    const add = mayAdd && (
      <Button variant="default" onClick={() => openDialog(<JobDialog vmids={[guest.vmid]} />)}>
        {t("Add job")}
      </Button>
    );
    return (
      <Notice tone="warn" action={add}>
        {t("No enabled backup job covers this guest.")}
      </Notice>
    );
  }
  return (
    <Notice tone="good" title={t("Covered by a backup job")}>
      {jobs.map(({ id, schedule = "", storage }) => (
        <div key={id}>
          <TextLink to="/backups">{id}</TextLink> · {describeSchedule(schedule) ?? schedule}
          {storage && ` · ${storage}`}
        </div>
      ))}
    </Notice>
  );
}

function Running({ guest }: { guest: Guest }) {
  const task = useTasks().data?.tasks?.find(
    (one) => /dump$|restore$|^verify$/.test(one.type) && taskGuest(one) === guest.vmid && taskState(one) === "running",
  );
  if (!task) return guest.lock === "backup" && <Notice>{t("The guest is being backed up.")}</Notice>;
  return (
    <Notice title={taskTitle(task)}>
      {t("In progress.")} <TextLink to={href.task(task.upid)}>{t("View log")}</TextLink>
      <LiveTaskProgress upid={task.upid} />
    </Notice>
  );
}

export default function GuestBackupsTab({ guest }: { guest: Guest }) {
  const mayBackUp = useCan()(guestAcl(guest), "VM.Backup");
  const mayEditJobs = useMayEditJobs();
  const hasTarget = useTargets(guest.node).length > 0;
  const { backups, failures, loading } = useGuestBackups(guest.vmid, guest.node);
  const origin: Column<Backup> = {
    title: t("Storage"),
    sort: sourceName,
    render: (backup) => (
      <TextLink to={href.storage(backup.storage, backup.shared ? undefined : backup.node, "backups")}>
        {sourceName(backup)}
      </TextLink>
    ),
  };
  const create = mayBackUp && hasTarget && (
    <Button
      leftSection={<IconArchive size={15} aria-hidden />}
      onClick={() => openDialog(<BackupDialog guest={guest} />)}
    >
      {t("Back up now")}
    </Button>
  );
  const empty = () => {
    if (loading) return <Loading />;
    if (mayBackUp && !hasTarget) return <NoStorage />;
    return (
      <Empty icon={IconArchive} title={t("No backups")}>
        {mayBackUp
          ? t("A backup is a copy of the guest's configuration and disks that outlasts the guest and its storage.")
          : t("You see a guest's backups only if you may back it up.")}
      </Empty>
    );
  };
  return (
    <>
      <Coverage guest={guest} mayAdd={mayEditJobs && hasTarget} />
      <Running guest={guest} />
      {failures.map(({ source, error }) => (
        <Notice
          key={sourceName(source)}
          tone="warn"
          title={t("Cannot list the backups on {{storage}}", { storage: sourceName(source) })}
        >
          {errorText(error)}
        </Notice>
      ))}
      <Panel title={t("Backups")} actions={create} flush>
        <BackupTable backups={backups} origin={origin} empty={empty()} />
      </Panel>
    </>
  );
}
