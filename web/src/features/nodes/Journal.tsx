import { Button, Checkbox, Group, NativeSelect, Stack, Text, TextInput } from "@mantine/core";
import { useState } from "react";

import { path, useCan, useGet } from "@/api";
import { t } from "@/i18n";
import { Empty, ErrorNotice, Loading, Panel, PlainText, useUrlState } from "@/ui";

import type { Service } from "./Services";
import { useJournal } from "./useJournal";

function Entries({
  node,
  service,
  filter,
  follow,
}: {
  node: string;
  service: string;
  filter: string;
  follow: boolean;
}) {
  const { lines, error, busy, loadOlder } = useJournal(node, service, follow);
  if (!lines) return error ? <ErrorNotice error={error} /> : <Loading />;
  const shown = lines.filter((line) => line.toLowerCase().includes(filter.toLowerCase()));
  return (
    <>
      {error !== undefined && <ErrorNotice error={error} />}
      {shown.length > 0 ? (
        <PlainText text={shown.join("\n")} label={t("Journal entries")} follow={follow} maxHeight="55vh" />
      ) : (
        <Empty title={lines.length > 0 ? t("No loaded entry matches the filter") : t("No entries")} />
      )}
      <Group justify="space-between">
        <Text size="xs" c="dimmed">
          {t("{{shown}} of {{total}} loaded entries", { shown: shown.length, total: lines.length })}
        </Text>
        {loadOlder && (
          <Button variant="default" loading={busy} onClick={() => void loadOlder()}>
            {t("Load older")}
          </Button>
        )}
      </Group>
    </>
  );
}

export function Journal({ node }: { node: string }) {
  const [service, setService] = useUrlState("service");
  const [filter, setFilter] = useUrlState("q");
  const [follow, setFollow] = useState(true);
  const enabled = useCan()(`/nodes/${node}`, "Sys.Audit");
  const services = useGet<Service[]>(path`/nodes/${node}/services`, undefined, { poll: false, live: false, enabled });
  const installed = (services.data ?? []).filter((row) => row["unit-state"] !== "not-found");
  const names = new Set(["sauh-agent", "sauh-guard", ...installed.map((row) => row.service), service].filter(Boolean));
  return (
    <Panel>
      <Stack gap="sm">
        <Group gap="sm">
          <TextInput
            aria-label={t("Filter")}
            placeholder={t("Filter")}
            flex="1 1 200px"
            value={filter}
            onChange={(event) => setFilter(event.currentTarget.value)}
          />
          <NativeSelect
            aria-label={t("Service")}
            data={[{ value: "", label: t("All services") }, ...names]}
            value={service}
            onChange={(event) => setService(event.currentTarget.value)}
          />
          <Checkbox label={t("Follow")} checked={follow} onChange={(event) => setFollow(event.currentTarget.checked)} />
        </Group>
        <Entries key={service} node={node} service={service} filter={filter} follow={follow} />
      </Stack>
    </Panel>
  );
}
