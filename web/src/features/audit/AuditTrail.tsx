import { Button, Group, Text, TextInput } from "@mantine/core";
import { useDebouncedValue } from "@mantine/hooks";
import { IconHistory } from "@tabler/icons-react";
import { useState } from "react";

import { useGet } from "@/api";
import type { Entry } from "@/api/wire";
import { t } from "@/i18n";
import { DataTable, Empty, formatTime, Loaded, Panel, useUrlState } from "@/ui";

import { EntryDetails, shown } from "./EntryDetails";

const pageSize = 100;

/** Unix seconds of a time of day on a date in the browser's zone, or undefined for an incomplete date. */
function unixTime(date: string, time: string): number | undefined {
  const seconds = new Date(`${date}T${time}`).getTime() / 1000;
  return seconds > 0 ? seconds : undefined;
}

function source(entry: Entry): string {
  const [from = "", node = entry.node] = entry.from?.split("@") ?? [];
  if (from === "file") return t("file on {{node}}", { node });
  return from && from !== "local" ? from : t("on {{node}}", { node });
}

function Actor({ entry }: { entry: Entry }) {
  return (
    <>
      {entry.user ? shown(entry.user) : t("Automatic")}
      <Text size="xs" c="dimmed">
        {source(entry)}
      </Text>
    </>
  );
}

/** The audit trail of the cluster or of one guest, with filters. */
export default function AuditTrail({ vmid }: { vmid?: number }) {
  const [guest, setGuest] = useUrlState("guest");
  const [user, setUser] = useUrlState("user");
  const [since, setSince] = useUrlState("since");
  const [until, setUntil] = useUrlState("until");
  const [limit, setLimit] = useState(pageSize);
  const [typedGuest] = useDebouncedValue(guest.trim(), 300);
  const [typedUser] = useDebouncedValue(user.trim(), 300);
  const validGuest = /^([1-9]\d{2,8})?$/.test(typedGuest);
  const params = {
    vmid: vmid ?? ((validGuest && typedGuest) || undefined),
    user: typedUser || undefined,
    since: unixTime(since, "00:00:00"),
    until: unixTime(until, "23:59:59"),
    limit,
  };
  // A filter can make the node read the whole trail, so cluster events do not repeat the request.
  const query = useGet<Entry[]>("/sauh/audit", params, { poll: 10_000, live: false });

  const field = (label: string, value: string, set: (value: string) => void) => ({
    label,
    value,
    size: "xs",
    w: 150,
    onChange: (event: { currentTarget: HTMLInputElement }) => set(event.currentTarget.value),
  });
  return (
    <>
      <Group align="flex-start" gap="sm">
        {vmid === undefined && (
          <TextInput
            {...field(t("Guest"), guest, setGuest)}
            inputMode="numeric"
            error={!validGuest && t("Enter an ID, such as 100")}
          />
        )}
        <TextInput {...field(t("User"), user, setUser)} />
        <TextInput {...field(t("First day"), since, setSince)} type="date" />
        <TextInput {...field(t("Last day"), until, setUntil)} type="date" />
      </Group>
      <Panel flush>
        <Loaded query={query}>
          {(entries) => (
            <>
              <DataTable
                label={t("Audit trail")}
                rows={entries}
                rowKey={(entry) => entry.id}
                empty={<Empty icon={IconHistory} title={t("No entries")} />}
                columns={[
                  { title: t("Time"), render: (entry) => formatTime(entry.time), width: 190 },
                  { title: t("User"), render: (entry) => <Actor entry={entry} />, width: 190 },
                  { title: t("Changes"), render: (entry) => <EntryDetails entry={entry} /> },
                ]}
              />
              {entries.length === limit && (
                <Group justify="center" p="sm">
                  <Button variant="default" onClick={() => setLimit(limit + pageSize)}>
                    {t("Show more")}
                  </Button>
                </Group>
              )}
            </>
          )}
        </Loaded>
      </Panel>
    </>
  );
}
