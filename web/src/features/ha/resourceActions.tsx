import { NativeSelect } from "@mantine/core";
import { useForm } from "@mantine/form";
import { IconFirstAidKit, IconPencil, IconPlayerPlay, IconPower, IconTrash } from "@tabler/icons-react";

import { api, path, setOrDelete, sleep } from "@/api";
import type { HAExplanation, HAResource } from "@/api/wire";
import { t } from "@/i18n";
import { type Action, confirm, FormDialog, Notice, openDialog, run } from "@/ui";

import { ResourceFields, resourceParams, resourceValues } from "./ResourceFields";
import { requestedStates, resourcePath } from "./shared";

function EditDialog({ resource, name }: { resource: HAResource; name: string }) {
  const form = useForm({ initialValues: resourceValues(resource) });
  const states = requestedStates();
  const { state } = form.values;
  const before = resourceParams(resourceValues(resource));
  return (
    <FormDialog
      title={t("HA settings of {{name}}", { name })}
      submitLabel={t("Save")}
      form={form}
      onSubmit={async (values) => {
        // Only changes are sent, so that a start or a stop since the dialog opened is not undone.
        const changed = Object.entries(resourceParams(values)).filter(
          ([key, value]) => String(value) !== String(before[key as keyof typeof before]),
        );
        if (changed.length > 0)
          await api.put(resourcePath(resource.sid), setOrDelete(Object.fromEntries(changed), before));
      }}
    >
      <NativeSelect
        data-autofocus
        label={t("Requested state")}
        description={states[state]?.effect}
        data={Object.entries(states).map(([value, { label }]) => ({ value, label }))}
        {...form.getInputProps("state")}
      />
      {resource.status === "started" && (state === "stopped" || state === "disabled") && (
        <Notice tone="warn">{t("The guest is running, and will be shut down.")}</Notice>
      )}
      <ResourceFields form={form} container={resource.sid.startsWith("ct:")} />
    </FormDialog>
  );
}

const clearErrorLimitMs = 30_000;

/** HA leaves the error state only for a disabled resource, so the start must wait for that transition. */
async function recover(sid: string): Promise<void> {
  await api.put(resourcePath(sid), { state: "disabled" });
  const deadline = Date.now() + clearErrorLimitMs;
  while ((await api.get<HAExplanation>(path`/sauh/ha/explain/${sid}`)).status === "error") {
    if (Date.now() > deadline)
      throw new Error(t("The resource is now disabled, but HA has not cleared the error yet. Try again."));
    await sleep(500);
  }
  await api.put(resourcePath(sid), { state: "started" });
}

export function confirmRecover(sid: string, name: string): void {
  confirm({
    title: t("Clear the error of {{name}}?", { name }),
    message: t("HA disables the resource, which stops the guest, and then starts it again. Fix the cause first."),
    submitLabel: t("Clear error and start"),
    onConfirm: () => recover(sid),
  });
}

export function editResource(resource: HAResource, name: string): void {
  openDialog(<EditDialog resource={resource} name={name} />);
}

/** What a user with Sys.Console can do with a resource. */
export function resourceActions(resource: HAResource, name: string): Action[] {
  const { sid, state, status } = resource;
  const request = (next: string) => api.put(resourcePath(sid), { state: next });
  return [
    {
      label: t("Clear error"),
      icon: IconFirstAidKit,
      hidden: status !== "error",
      onClick: () => confirmRecover(sid, name),
    },
    {
      label: t("Request start"),
      icon: IconPlayerPlay,
      hidden: state === "started" || status === "error",
      onClick: () => run(`${t("Request start")}: ${name}`, request("started")),
    },
    {
      label: t("Request stop"),
      icon: IconPower,
      hidden: state !== "started" || status === "error",
      onClick: () =>
        confirm({
          title: t("Stop {{name}}?", { name }),
          message: t("HA shuts the guest down and keeps it stopped."),
          submitLabel: t("Request stop"),
          danger: true,
          onConfirm: () => request("stopped"),
        }),
    },
    { label: t("Edit"), icon: IconPencil, onClick: () => editResource(resource, name) },
    {
      label: t("Remove from HA"),
      icon: IconTrash,
      danger: true,
      onClick: () =>
        confirm({
          title: t("Remove {{name}} from HA?", { name }),
          message: t(
            "The guest keeps its current state, but is no longer recovered if its node fails. It is also removed from HA rules.",
          ),
          submitLabel: t("Remove"),
          danger: true,
          onConfirm: () => api.delete(resourcePath(sid)),
        }),
    },
  ];
}
