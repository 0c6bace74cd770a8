import { Checkbox, NativeSelect, SimpleGrid, Text } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, type Guest, guestLabel, type Params, useOnlineNodes } from "@/api";
import { plural, t } from "@/i18n";
import { Dot, followTask, formatNumber, FormDialog, guestState, NumberInput, required } from "@/ui";

import type { BulkAction } from "./bulkActions";
import classes from "./guestlist.module.css";

const mostNamed = 500;

function GuestNames({ guests }: { guests: Guest[] }) {
  return (
    // oxlint-disable-next-line jsx-a11y/no-noninteractive-tabindex -- keyboard users must be able to scroll it
    <ul className={classes.names} tabIndex={0} aria-label={t("Affected guests")}>
      {guests.slice(0, mostNamed).map((guest) => (
        <li key={guest.vmid}>
          <Dot {...guestState(guest)} />
          <span>{guestLabel(guest)}</span>
          <small>{guest.node}</small>
        </li>
      ))}
      {guests.length > mostNamed && <li>{t("and {{n}} more", { n: formatNumber(guests.length - mostNamed) })}</li>}
    </ul>
  );
}

interface BulkDialogProps {
  action: BulkAction;
  /** The selected guests to which the action applies. There is at least one. */
  eligible: Guest[];
  /** The number of all selected guests. */
  selected: number;
}

/** Confirms a bulk action and asks for its options. */
export function BulkDialog({ action, eligible, selected }: BulkDialogProps) {
  const migrate = action.id === "migrate";
  const shutdown = action.id === "shutdown";
  const targets = useOnlineNodes().filter((node) => eligible.some((guest) => guest.node !== node));
  const form = useForm({
    initialValues: {
      target: targets[0] ?? "",
      timeout: "" as number | "",
      "force-stop": false,
      "max-workers": (migrate ? 1 : 4) as number | "",
    },
    validate: {
      target: (target) => (migrate && !target ? t("No other node is online.") : null),
      timeout: (seconds) => (seconds !== "" && seconds < 1 ? t("Enter at least 1 second.") : null),
      "max-workers": required,
    },
  });
  const guests = migrate ? eligible.filter((guest) => guest.node !== form.values.target) : eligible;
  const [first] = guests;
  const name =
    first && guests.length === 1 ? guestLabel(first) : plural(guests.length, "{{count}} guest", "{{count}} guests");

  const submit = (values: typeof form.values) => {
    const params: Params = {
      ...action.params,
      ...(migrate && { target: values.target }),
      ...(shutdown && { timeout: values.timeout || undefined, "force-stop": values["force-stop"] }),
      "max-workers": values["max-workers"],
      vms: guests.map((guest) => guest.vmid),
    };
    return followTask(`${action.label}: ${name}`, api.post(`/cluster/bulk-action/guest/${action.method}`, params));
  };

  return (
    <FormDialog
      title={action.title(name)}
      submitLabel={action.label}
      danger={action.danger}
      // A request without guests would apply to all of them.
      disabled={guests.length === 0}
      form={form}
      onSubmit={submit}
    >
      <Text size="sm">{action.message}</Text>
      <GuestNames guests={guests} />
      {selected > guests.length && (
        <Text size="sm" c="dimmed">
          {plural(
            selected - guests.length,
            "{{count}} other selected guest is skipped: the action does not apply to it, or you lack the permission.",
            "{{count}} other selected guests are skipped: the action does not apply to them, or you lack the permission.",
          )}
        </Text>
      )}
      {(migrate || shutdown || guests.length > 1) && (
        <SimpleGrid cols={2}>
          {migrate && (
            <NativeSelect data-autofocus label={t("Target node")} data={targets} {...form.getInputProps("target")} />
          )}
          {shutdown && (
            <NumberInput
              label={t("Timeout (seconds)")}
              placeholder={t("Guest's setting, or 180")}
              {...form.getInputProps("timeout")}
            />
          )}
          {guests.length > 1 && <NumberInput label={t("Guests at a time")} {...form.getInputProps("max-workers")} />}
        </SimpleGrid>
      )}
      {shutdown && (
        <Checkbox
          label={t("Stop guests that are still running after the timeout")}
          {...form.getInputProps("force-stop", { type: "checkbox" })}
        />
      )}
    </FormDialog>
  );
}
