import { Button, Checkbox, Text } from "@mantine/core";
import { useForm } from "@mantine/form";
import { useState } from "react";

import { api, isActive, path, type Task, taskPath, taskState, useCan, useGet, useHaNodes, useResources } from "@/api";
import type { HAPlacement, HAPlan } from "@/api/wire";
import { plural, t } from "@/i18n";
import {
  Dialog,
  DialogActions,
  Empty,
  FormDialog,
  FormError,
  href,
  Loaded,
  Meter,
  Notice,
  notify,
  Panel,
  sentence,
  Status,
  TextLink,
  useCloseDialog,
  useSubmit,
} from "@/ui";

import { PlanTable } from "./PlanTable";
import { vmidOf } from "./shared";

const maintenancePath = (node: string) => path`/sauh/ha/nodes/${node}/maintenance`;
const startDrain = (node: string) => api.post(path`/sauh/nodes/${node}/drain`);

type Row = HAPlacement & { managed: boolean };

function usePlan(node: string) {
  const query = useGet<HAPlan>("/sauh/ha/what-if", { nodes: node, maintenance: true });
  const online = useResources().nodes.some((one) => one.node === node && one.status === "online");
  const rows: Row[] = [
    ...(query.data?.moves ?? []).map((move) => ({ ...move, managed: true })),
    ...(query.data?.unmanaged ?? []).map((move) => ({ ...move, managed: false })),
  ];
  const mayDrain = useCan()("/vms", "VM.Migrate") && online;
  return { query, mayDrain, rows: rows.sort((a, b) => Number(!!a.to) - Number(!!b.to)) };
}

function Outcome({ row, drain }: { row: Row; drain: boolean }) {
  if (!row.managed && !drain) return <Status tone="neutral">{t("Stays: not HA-managed")}</Status>;
  if (!row.to) return <Status tone="bad">{t("Blocked")}</Status>;
  if (row.restart) return <Status tone="warn">{t("Restarts on {{node}}", { node: row.to })}</Status>;
  return <Status tone="info">{t("Migrates to {{node}}", { node: row.to })}</Status>;
}

function QuorumWarning({ node, plan }: { node: string; plan?: HAPlan }) {
  if (!plan || plan.quorate) return null;
  return (
    <Notice tone="warn" title={t("Keep {{node}} powered on", { node })}>
      {t("The other nodes have no quorum without it.")}
    </Notice>
  );
}

/** What the user started: the planned guests, and the task of a drain. */
interface Started {
  rows: Row[];
  upid?: string;
}

function Preview({ node, onStart }: { node: string; onStart: (started: Started) => void }) {
  const { query, rows, mayDrain } = usePlan(node);
  const form = useForm({ initialValues: { drain: false } });
  const others = rows.filter((row) => !row.managed).length;
  const drain = form.values.drain && others > 0 && mayDrain;
  const blocked = rows.filter((row) => !row.to && (row.managed || drain)).length;
  return (
    <FormDialog
      title={t("Put {{node}} into maintenance?", { node })}
      submitLabel={t("Enter maintenance")}
      size="lg"
      stayOpen
      form={form}
      onSubmit={async () => {
        if (drain) return onStart({ rows, upid: await startDrain(node) });
        await api.put(maintenancePath(node));
        onStart({ rows });
      }}
    >
      <Text size="sm">
        {t("HA guests leave the node and return when maintenance ends. No guests are placed on it until then.")}
      </Text>
      <QuorumWarning node={node} plan={query.data} />
      {blocked > 0 && (
        <Notice tone="warn" title={plural(blocked, "{{count}} guest cannot leave", "{{count}} guests cannot leave")}>
          {t("Blocked guests keep running on the node. Migrate or stop them before you power it off.")}
        </Notice>
      )}
      {others > 0 && mayDrain && (
        <Checkbox
          label={plural(others, "Also migrate {{count}} guest outside HA", "Also migrate {{count}} guests outside HA")}
          description={t("VMs are migrated live, and containers are restarted. They do not return automatically.")}
          {...form.getInputProps("drain", { type: "checkbox" })}
        />
      )}
      <Panel flush>
        <Loaded query={query}>
          {() => (
            <PlanTable
              label={t("Maintenance plan")}
              rows={rows}
              outcome={(row) => <Outcome row={row} drain={drain} />}
              explain={(row) => !row.to && (row.managed || drain)}
              empty={<Empty title={t("No guests run on {{node}}", { node })} />}
            />
          )}
        </Loaded>
      </Panel>
    </FormDialog>
  );
}

function Progress({ node, started, onStart }: { node: string; started?: Started; onStart: (next: Started) => void }) {
  const close = useCloseDialog();
  const { query, rows: planned, mayDrain } = usePlan(node);
  const guests = new Map(useResources().guests.map((guest) => [guest.vmid, guest]));
  const upid = started?.upid;
  const task = useGet<Task>(taskPath(upid ?? ""), undefined, { enabled: !!upid, poll: 2000 }).data;
  const draining = !!upid && !task?.endtime;
  const guestOf = ({ sid }: Row) => guests.get(vmidOf(sid));
  const gone = (started?.rows ?? []).filter((row) => guestOf(row) && guestOf(row)?.node !== node);
  // The plan and the list of guests are read at different times.
  const remaining = planned.filter((row) => (guestOf(row)?.node ?? node) === node);
  const running = [...guests.values()].some((guest) => guest.node === node && isActive(guest));

  const form = useForm({ initialValues: {} });
  const leave = useSubmit({ form, onSubmit: () => api.delete(maintenancePath(node)) }, () => {
    notify(t("{{node}} has left maintenance", { node }));
    close();
  });
  const drain = useSubmit({
    form,
    onSubmit: async () => onStart({ rows: [...remaining, ...gone], upid: await startDrain(node) }),
  });
  const total = gone.length + remaining.length;
  const progress = started
    ? t("{{done}} of {{total}} guests have left", { done: gone.length, total })
    : plural(total, "{{count}} guest is still on this node", "{{count}} guests are still on this node");
  const outcome = (row: Row) => {
    const guest = guestOf(row);
    if (guest && guest.node !== node) return <Status tone="good">{t("Now on {{node}}", { node: guest.node })}</Status>;
    if (guest?.lock === "migrate") return <Status tone="info">{t("Migrating")}</Status>;
    return <Outcome row={row} drain={draining} />;
  };
  return (
    <Dialog title={t("{{node}} is in maintenance", { node })} size="lg">
      <QuorumWarning node={node} plan={query.data} />
      <Loaded query={query}>
        {() => (
          <>
            {remaining.length === 0 && !running ? (
              <Notice tone="good" title={t("No guests run on {{node}}", { node })}>
                {t("When you leave maintenance, its HA guests return.")}
              </Notice>
            ) : (
              <div>
                <Text size="sm" mb={6} role="status">
                  {progress}
                </Text>
                <Meter plain value={gone.length / total} label={progress} />
              </div>
            )}
            {total > 0 && (
              <Panel flush>
                <PlanTable
                  label={t("Maintenance plan")}
                  rows={[...remaining, ...gone]}
                  outcome={outcome}
                  explain={(row) => !row.to && (row.managed || draining) && remaining.includes(row)}
                  empty={null}
                />
              </Panel>
            )}
          </>
        )}
      </Loaded>
      {upid && task && taskState(task) === "failed" && (
        <Notice tone="bad" action={<TextLink to={href.task(upid)}>{t("View log")}</TextLink>}>
          {sentence(task.exitstatus ?? "")}
        </Notice>
      )}
      <FormError error={leave.error ?? drain.error} />
      <DialogActions>
        {mayDrain && !draining && remaining.some((row) => !row.managed) && (
          <Button variant="default" loading={drain.pending} onClick={() => drain.submit()}>
            {t("Migrate the other guests")}
          </Button>
        )}
        <Button
          variant={started ? "default" : "filled"}
          loading={leave.pending}
          disabled={draining}
          onClick={() => leave.submit()}
        >
          {t("Leave maintenance")}
        </Button>
        <Button variant="default" onClick={close}>
          {t("Close")}
        </Button>
      </DialogActions>
    </Dialog>
  );
}

/** Previews maintenance mode for a node, shows the progress of its guests, and lets the user leave the mode. */
export default function MaintenanceDialog({ node }: { node: string }) {
  const [started, setStarted] = useState<Started>();
  const active = useHaNodes()(node)?.mode === "maintenance";
  if (active || started) return <Progress node={node} started={started} onStart={setStarted} />;
  return <Preview node={node} onStart={setStarted} />;
}
