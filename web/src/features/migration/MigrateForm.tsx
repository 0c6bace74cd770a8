import { Button, NativeSelect, Stack, Text } from "@mantine/core";
import { useForm } from "@mantine/form";
import { useState } from "react";

import { type Guest, guestAcl, guestLabel, guestSid, isContainer, useCan, useResources } from "@/api";
import { useDiskStorages } from "@/features/hardware/choices";
import { useJobConfigs } from "@/features/replication/eligibility";
import { isSynchronous } from "@/features/replication/jobs";
import { plural, t } from "@/i18n";
import { DialogActions, errorText, formatBytes, FormError, Notice, sentence, useCloseDialog, useSubmit } from "@/ui";

import { AdvancedOptions, noOptions, optionParams, validateDowntime } from "./AdvancedOptions";
import { bestTarget, type Check, copiedDisks, isSelectable, needsStorage, useCheck } from "./preflight";
import { startDirectly, type Started, startThroughHa } from "./start";
import { TargetCards } from "./TargetCards";

/** The storages of the node that the user may choose for the guest's local disks. */
function useTargetStorages(guest: Guest, node: string) {
  const can = useCan();
  const local = useDiskStorages(node, guest.type).filter(({ shared }) => !shared);
  return can(guestAcl(guest), "VM.Config.Disk") ? local.map(({ value, label }) => ({ value, label })) : [];
}

function Dependents({ names, together }: { names: string; together: boolean }) {
  return together ? (
    <Notice>{t("An HA rule keeps this guest with {{names}}. HA migrates them together.", { names })}</Notice>
  ) : (
    <Notice tone="warn">
      {t("An HA rule keeps this guest with {{names}}. Only this guest is migrated, so HA may migrate it back.", {
        names,
      })}
    </Notice>
  );
}

interface MigrateFormProps {
  guest: Guest;
  check: Check;
  onStart: (started: Started) => void;
}

export function MigrateForm({ guest, check, onStart }: MigrateFormProps) {
  const close = useCloseDialog();
  const can = useCan();
  const { hosts: nodes, guests } = useResources();
  const selectable = (node: string | undefined) =>
    check.targets.find((one) => one.node === node && isSelectable(check, one));

  // The choice must not jump while the free memory of the nodes changes, nor after a node stops being eligible.
  const [recommended, setRecommended] = useState<string>();
  const best = bestTarget(check, nodes);
  if (recommended === undefined && best !== undefined) setRecommended(best);
  const [chosen, setChosen] = useState<string>();
  const target = selectable(chosen ?? recommended);
  const node = target?.node ?? "";

  const live = check.running && !isContainer(guest);
  const restart = check.running && !live;
  const disks = copiedDisks(check);
  const storages = useTargetStorages(guest, node);
  const mustChooseStorage = target !== undefined && needsStorage(target);
  const form = useForm({ initialValues: noOptions, validate: { downtime: validateDowntime } });
  const { targetstorage } = form.values;
  const withStorage = useCheck(guest, { target: node, targetstorage }, node !== "" && targetstorage !== "");
  const storageProblem = withStorage.error
    ? errorText(withStorage.error)
    : withStorage.data?.check.targets[0]?.reasons?.map(({ message }) => sentence(message)).join(" ");

  const dependents = check.dependents
    ?.map((sid) => {
      const other = guests.find((one) => guestSid(one) === sid);
      return other ? guestLabel(other) : sid;
    })
    .join(", ");
  const syncJob = useJobConfigs().data?.find((job) => job.guest === guest.vmid && isSynchronous(job) && !job.disable);
  const swapsRoles = syncJob?.target === node && target?.replicated === true && !targetstorage;
  const haCanMove = disks.length === 0 || (target?.replicated === true && !targetstorage);
  const throughHa = Boolean(dependents) && check.running && haCanMove && can("/", "Sys.Console");
  const { submit, pending, error } = useSubmit({
    form,
    onSubmit: async (values) => {
      if (mustChooseStorage && !values.targetstorage)
        return form.setFieldError("targetstorage", t("Choose a storage that node {{node}} has.", { node }));
      const task = throughHa
        ? await startThroughHa(guest, node)
        : await startDirectly(guest, check.running, { ...optionParams(values), target: node });
      onStart({ source: guest.node, target: node, live, disks: disks.length > 0 && !swapsRoles, ...task });
    },
  });

  return (
    <form onSubmit={submit} noValidate>
      <Stack>
        {restart ? (
          <Notice tone="warn" title={t("The container is restarted")}>
            {t("A container cannot migrate live. It shuts down on {{node}} and starts again on the target node.", {
              node: guest.node,
            })}
          </Notice>
        ) : (
          <Text size="sm" c="dimmed">
            {live
              ? t("Live migration from {{node}}: the guest keeps running, apart from a short pause.", {
                  node: guest.node,
                })
              : t("Offline migration from {{node}}: the guest stays stopped.", { node: guest.node })}
          </Text>
        )}
        {check.blockers?.map(({ message }) => (
          <Notice key={message} tone="bad">
            {sentence(message)}
          </Notice>
        ))}
        {best === undefined && !check.blockers && (
          <Notice tone="warn">{t("No other node can take this guest.")}</Notice>
        )}
        <TargetCards
          {...{ check, recommended }}
          value={node}
          onChange={(next) => {
            setChosen(next);
            form.setFieldValue("targetstorage", "");
          }}
        />
        {target && syncJob && syncJob.target !== node && (
          <Notice tone="warn">
            {t("The guest cannot fail over until its replica on {{node}} is in sync again.", { node: syncJob.target })}
          </Notice>
        )}
        {target && disks.length > 0 && (
          <NativeSelect
            label={t("Target storage")}
            description={
              swapsRoles
                ? t("The node has a synchronous replica, so replicated disks are not copied. The nodes swap roles.")
                : target.replicated && !targetstorage
                  ? t("The node has replicas of the local disks, so only recent changes are copied.")
                  : plural(
                      disks.length,
                      "{{count}} local disk is copied: {{disks}}",
                      "{{count}} local disks are copied: {{disks}}",
                      {
                        disks: disks.map(({ key, size }) => (size ? `${key} (${formatBytes(size)})` : key)).join(", "),
                      },
                    )
            }
            data={[
              { value: "", label: mustChooseStorage ? t("Choose a storage") : t("Same storage as on the source") },
              ...storages,
            ]}
            {...form.getInputProps("targetstorage")}
            error={form.errors.targetstorage ?? storageProblem}
          />
        )}
        {target && dependents && <Dependents names={dependents} together={throughHa} />}
        {target && !throughHa && (check.running || disks.length > 0) && (
          <AdvancedOptions form={form} live={live} restart={restart} />
        )}
        <FormError error={error} />
        <DialogActions>
          <Button variant="default" onClick={close}>
            {t("Cancel")}
          </Button>
          <Button type="submit" loading={pending} disabled={!target}>
            {target ? t("Migrate to {{node}}", { node }) : t("Migrate")}
          </Button>
        </DialogActions>
      </Stack>
    </form>
  );
}
