import { Button, Text } from "@mantine/core";
import { useEffect, useRef, useState } from "react";

import { api, type Guest, guestLabel, isContainer, type Task, taskApiPath, useGuest, useMayCancel } from "@/api";
import { t } from "@/i18n";
import { Dialog, DialogActions, FormError, href, Loaded, Loading, Notice, TextLink, useCloseDialog } from "@/ui";

import { MigrateForm } from "./MigrateForm";
import { ProgressView, useMigrationTask } from "./MigrationProgress";
import { useCheck } from "./preflight";
import { currentStep } from "./rounds";
import { type Started, useStartedTask } from "./start";

/** Takes the focus from the form's button, which no longer exists. */
function CloseButton({ done }: { done: boolean }) {
  const close = useCloseDialog();
  const button = useRef<HTMLButtonElement>(null);
  useEffect(() => button.current?.focus({ preventScroll: true }), []);
  return (
    <Button ref={button} variant={done ? "filled" : "default"} onClick={close}>
      {done ? t("Close") : t("Continue in background")}
    </Button>
  );
}

function CancelButton({ task, onError }: { task: Task; onError: (error: unknown) => void }) {
  const mayCancel = useMayCancel(task);
  const [requested, setRequested] = useState(false);
  if (!mayCancel) return null;
  const cancel = () => {
    setRequested(true);
    api.delete(taskApiPath(task.upid)).catch((error: unknown) => {
      setRequested(false);
      onError(error);
    });
  };
  return (
    <Button variant="default" onClick={cancel} loading={requested} disabled={currentStep(task) === "switchover"}>
      {t("Cancel migration")}
    </Button>
  );
}

function Running({ upid, started }: { upid: string; started: Started }) {
  const query = useMigrationTask(upid);
  const [error, setError] = useState<unknown>();
  return (
    <>
      <Loaded query={query}>{(task) => <ProgressView task={task} plan={started} />}</Loaded>
      <FormError error={error} />
      <DialogActions>
        <Text size="sm" mr="auto" style={{ alignSelf: "center" }}>
          <TextLink to={href.task(upid)}>{t("View log")}</TextLink>
        </Text>
        {query.data && <CancelButton task={query.data} onError={setError} />}
        <CloseButton done={Boolean(query.data?.endtime)} />
      </DialogActions>
    </>
  );
}

function ProgressStep({ guest, started }: { guest: Guest; started: Started }) {
  const upid = useStartedTask(guest, started);
  if (upid) return <Running {...{ upid, started }} />;
  // A user who may not see HA's tasks sees only the result.
  const arrived = guest.node === started.target;
  return (
    <>
      {arrived ? (
        <Notice tone="good">{t("The guest is now on node {{node}}.", { node: guest.node })}</Notice>
      ) : (
        <Notice action={<TextLink to={href.guest(guest.vmid, "ha")}>{t("HA status")}</TextLink>}>
          {t("Waiting for HA to start the migration.")}
        </Notice>
      )}
      <DialogActions>
        <CloseButton done={arrived} />
      </DialogActions>
    </>
  );
}

function TargetStep({ guest, onStart }: { guest: Guest; onStart: (started: Started) => void }) {
  const query = useCheck(guest);
  // A cached result from an earlier dialog may name a migration that has since ended.
  const check = query.isFetchedAfterMount || !query.isFetching ? query.data?.check : undefined;
  const source = guest.node;
  const container = isContainer(guest);
  useEffect(() => {
    if (check?.task) onStart({ source, upid: check.task, live: check.running && !container, disks: false });
  }, [check, source, container, onStart]);
  if (query.data && (!check || check.task)) return <Loading />;
  return <Loaded query={query}>{(data) => <MigrateForm {...{ guest, onStart }} check={data.check} />}</Loaded>;
}

/** Chooses a target, and then follows the migration. For a guest that is already migrating, it only follows. */
export default function MigrateDialog({ guest: opened }: { guest: Guest }) {
  const guest = useGuest(opened.vmid) ?? opened;
  const [started, setStarted] = useState<Started>();
  const name = guestLabel(guest);
  const title = started?.target
    ? t("Migrate {{name}} from {{source}} to {{target}}", { name, source: started.source, target: started.target })
    : t("Migrate {{name}}", { name });
  return (
    <Dialog title={title} size={started?.live ? "xl" : "lg"}>
      {started ? <ProgressStep {...{ guest, started }} /> : <TargetStep guest={guest} onStart={setStarted} />}
    </Dialog>
  );
}
