import { Button, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";

import { api, path, useCan, useGet } from "@/api";
import { t } from "@/i18n";
import { FormDialog, Loaded, openDialog, Panel, Properties, required, Status, useNow } from "@/ui";

interface NodeTime {
  time: number;
  localtime: number;
  timezone: string;
  synchronized: number;
}

function ZoneDialog({ node, timezone }: { node: string; timezone: string }) {
  const form = useForm({ initialValues: { timezone }, validate: { timezone: required } });
  return (
    <FormDialog
      title={t("Change the time zone of {{node}}", { node })}
      submitLabel={t("Save")}
      form={form}
      onSubmit={(values) => api.put(path`/nodes/${node}/time`, values)}
    >
      <TextInput
        data-autofocus
        label={t("Time zone")}
        description={t("For example Asia/Jakarta. Schedules use the new zone after the agent restarts.")}
        list="time-zones"
        {...form.getInputProps("timezone")}
      />
      <datalist id="time-zones">
        {["Etc/UTC", ...Intl.supportedValuesOf("timeZone")].map((zone) => (
          <option key={zone}>{zone}</option>
        ))}
      </datalist>
    </FormDialog>
  );
}

const clock = (seconds: number) => new Date(seconds * 1000).toISOString().slice(0, 19).replace("T", " ");

export function Time({ node }: { node: string }) {
  const query = useGet<NodeTime>(path`/nodes/${node}/time`);
  const elapsed = Math.max(0, useNow() - query.dataUpdatedAt / 1000);
  const edit = useCan()(`/nodes/${node}`, "Sys.Modify") && query.data && (
    <Button variant="default" onClick={() => openDialog(<ZoneDialog node={node} timezone={query.data.timezone} />)}>
      {t("Change time zone")}
    </Button>
  );
  return (
    <Panel title={t("Time")} actions={edit}>
      <Loaded query={query}>
        {({ time, localtime, timezone, synchronized }) => (
          <Properties
            rows={[
              [t("Time zone"), timezone],
              [t("Local time"), clock(localtime + elapsed)],
              ["UTC", clock(time + elapsed)],
              [
                "NTP",
                <Status key="ntp" tone={synchronized ? "good" : "warn"}>
                  {synchronized ? t("Synchronized") : t("Not synchronized")}
                </Status>,
              ],
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}
