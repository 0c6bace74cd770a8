import { Button, Checkbox, Text } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, useCan, useGet } from "@/api";
import { t } from "@/i18n";
import { FormDialog, Loaded, Notice, openDialog, Panel, Properties } from "@/ui";

import { change, expensive, useMayModify } from "./state";

interface Flag {
  name: string;
  description: string;
  value: 0 | 1;
}

const flagsPath = "/cluster/ceph/flags";

function effect({ name, description }: Flag): string {
  const effects: Record<string, string> = {
    nobackfill: t("Placement groups are not backfilled"),
    "nodeep-scrub": t("Scheduled deep scrubs do not run"),
    nodown: t("Unresponsive OSDs are not marked down"),
    noin: t("OSDs that start are not marked in"),
    noout: t("OSDs that are down are not marked out, so their data is not moved"),
    norebalance: t("Misplaced data is not moved"),
    norecover: t("Missing replicas are not restored"),
    noscrub: t("Scheduled scrubs do not run"),
    notieragent: t("Cache tiers do not flush or evict"),
    noup: t("OSDs that start are not marked up"),
    pause: t("All reads and writes are blocked"),
  };
  return effects[name] ?? description;
}

export function FlagsPanel() {
  const enabled = useCan()("/", "Sys.Audit");
  const query = useGet<Flag[]>(flagsPath, undefined, { ...expensive, poll: 15_000, enabled });
  const flags = query.data;
  const edit = useMayModify() && flags && (
    <Button variant="default" onClick={() => openDialog(<FlagsDialog flags={flags} />)}>
      {t("Edit flags")}
    </Button>
  );
  if (!enabled) return null;
  return (
    <Panel title={t("Flags")} actions={edit}>
      <Loaded query={query}>
        {(all) =>
          all.some(({ value }) => value) ? (
            <Properties rows={all.filter(({ value }) => value).map((flag) => [flag.name, effect(flag)])} />
          ) : (
            <Text size="sm" c="dimmed">
              {t("No flag is set. Set noout before planned maintenance, so that Ceph does not move data meanwhile.")}
            </Text>
          )
        }
      </Loaded>
    </Panel>
  );
}

function FlagsDialog({ flags }: { flags: Flag[] }) {
  const before = Object.fromEntries(flags.map(({ name, value }) => [name, value === 1]));
  const form = useForm({ initialValues: before });
  const changed = Object.entries(form.values).filter(([name, set]) => set !== before[name]);
  const pausing = changed.some(([name, set]) => name === "pause" && set);
  return (
    <FormDialog
      title={t("Edit Ceph flags")}
      submitLabel={t("Save")}
      form={form}
      danger={pausing}
      disabled={changed.length === 0}
      onSubmit={() => change(t("Change Ceph flags"), api.put(flagsPath, Object.fromEntries(changed)))}
    >
      {flags.map((flag) => (
        <Checkbox
          key={flag.name}
          label={flag.name}
          description={effect(flag)}
          styles={{ description: { marginTop: 0 } }}
          {...form.getInputProps(flag.name, { type: "checkbox" })}
        />
      ))}
      {pausing && <Notice tone="warn">{t("Every guest with a disk on Ceph hangs until you clear pause.")}</Notice>}
    </FormDialog>
  );
}
