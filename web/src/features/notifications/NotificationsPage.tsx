import { Button, Text } from "@mantine/core";
import { IconPencil, IconTrash } from "@tabler/icons-react";
import { type ReactNode, useState } from "react";

import { api, path, useCan, useGet } from "@/api";
import type { NotificationStatus, NotificationTarget } from "@/api/wire";
import { t } from "@/i18n";
import {
  type Action,
  AddButton,
  confirm,
  DataTable,
  Loaded,
  Notice,
  notify,
  notifyError,
  openDialog,
  Page,
  Panel,
  RelativeTime,
  sentence,
  Status,
  type Tone,
} from "@/ui";

import { aclPath, type Entry, entryPath, listOf, matchersPath, targetsPath, targetTypes, textOf } from "./data";
import { MatcherDialog } from "./MatcherDialog";
import { TargetDialog } from "./TargetDialog";

function editAction(apiPath: string, dialog: (stored: Entry) => ReactNode, hidden: boolean): Action {
  const open = () =>
    api.get<Entry>(apiPath).then(
      (stored) => openDialog(dialog(stored)),
      (error: unknown) => notifyError(t("Edit"), error),
    );
  return { label: t("Edit"), icon: IconPencil, hidden, onClick: () => void open() };
}

/** Deleting one of these only restores its defaults. */
const builtinPaths = [entryPath(matchersPath, "default-matcher"), entryPath(targetsPath("sendmail"), "mail-to-root")];

function deleteAction(apiPath: string, title: string, deleted: string, hidden: boolean): Action {
  const message = builtinPaths.includes(apiPath)
    ? t("It is built in, so it stays with its default settings.")
    : deleted;
  const ask = () =>
    confirm({ title, message, submitLabel: t("Delete"), danger: true, onConfirm: () => api.delete(apiPath) });
  return { label: t("Delete"), icon: IconTrash, danger: true, hidden, onClick: ask };
}

function TestButton({ name }: { name: string }) {
  const [pending, setPending] = useState(false);
  const label = t("Test target {{name}}", { name });
  const test = async () => {
    setPending(true);
    try {
      await api.post(path`/cluster/notifications/targets/${name}/test`);
      notify(t("Test notification sent to {{name}}", { name }));
    } catch (error) {
      notifyError(label, error);
    }
    setPending(false);
  };
  return (
    <Button variant="default" size="compact-sm" aria-label={label} loading={pending} onClick={() => void test()}>
      {t("Test")}
    </Button>
  );
}

function TargetState({ target }: { target: NotificationTarget }) {
  const badges: Record<string, [Tone, string]> = {
    ok: ["good", t("Active")],
    failing: ["bad", t("Failing")],
    unused: ["warn", t("No matcher")],
  };
  const [tone, label] = badges[target.state] ?? ["neutral", t("Disabled")];
  return (
    <>
      <Status tone={tone}>{label}</Status>
      {target.queued + (target.dropped ?? 0) > 0 && (
        <Text size="xs" c="dimmed" mt={2}>
          {t("Queued: {{queued}}, dropped: {{dropped}}", { queued: target.queued, dropped: target.dropped ?? 0 })}
        </Text>
      )}
    </>
  );
}

function Targets({ targets }: { targets: NotificationTarget[] }) {
  const can = useCan();
  const mayDelete = can(aclPath, "Mapping.Modify");
  const mayEdit = mayDelete && (can("/", "Sys.AccessNetwork") || (can("/", "Sys.Audit") && can("/", "Sys.Modify")));
  const actions = ({ name, type }: NotificationTarget) => {
    const apiPath = entryPath(targetsPath(type), name);
    return [
      editAction(apiPath, (stored) => <TargetDialog type={type} stored={stored} />, !mayEdit || !targetTypes()[type]),
      deleteAction(apiPath, t("Delete target {{name}}?", { name }), t("Its secrets are deleted too."), !mayDelete),
    ];
  };
  return (
    <Panel
      title={t("Targets")}
      actions={mayEdit && <AddButton label={t("Add target")} dialog={<TargetDialog />} />}
      flush
    >
      <DataTable
        label={t("Targets")}
        rows={targets}
        rowKey={({ name }) => name}
        actions={actions}
        empty={null}
        columns={[
          { title: t("Name"), render: ({ name }) => name },
          { title: t("Type"), render: ({ type }) => targetTypes()[type] ?? type, wide: true },
          { title: t("Status"), render: (target) => <TargetState target={target} /> },
          { title: t("Last delivery"), render: (target) => <RelativeTime time={target.last_success} />, wide: true },
          { title: t("Comment"), render: ({ comment }) => comment, wide: true },
          { title: t("Test"), render: ({ name }) => <TestButton name={name} /> },
        ]}
      />
    </Panel>
  );
}

function rulesOf(matcher: Entry): string {
  const rules = ["match-field", "match-severity", "match-calendar"].flatMap((key) => listOf(matcher, key));
  if (rules.length === 0) return t("All events");
  const text = rules.join(` ${matcher.mode === "any" ? t("or") : t("and")} `);
  return matcher["invert-match"] === 1 ? t("All except: {{rules}}", { rules: text }) : text;
}

function Matchers({ targets }: { targets: string[] }) {
  const query = useGet<Entry[]>(matchersPath);
  const mayEdit = useCan()(aclPath, "Mapping.Modify");
  const actions = ({ name }: Entry) => {
    const apiPath = entryPath(matchersPath, name);
    const message = t("Targets that no other matcher names receive no more notifications.");
    return [
      editAction(apiPath, (stored) => <MatcherDialog targets={targets} stored={stored} />, !mayEdit),
      deleteAction(apiPath, t("Delete matcher {{name}}?", { name }), message, !mayEdit),
    ];
  };
  const add = <AddButton secondary label={t("Add matcher")} dialog={<MatcherDialog targets={targets} />} />;
  return (
    <Panel title={t("Matchers")} actions={mayEdit && targets.length > 0 && add} flush>
      <Loaded query={query}>
        {(matchers) => (
          <DataTable
            label={t("Matchers")}
            rows={matchers}
            rowKey={({ name }) => name}
            actions={actions}
            empty={null}
            columns={[
              {
                title: t("Name"),
                render: ({ name, disable }) => (
                  <>
                    {name} {disable === 1 && <Status tone="neutral">{t("Disabled")}</Status>}
                  </>
                ),
              },
              { title: t("Rules"), render: rulesOf, wide: true },
              { title: t("Targets"), render: (matcher) => listOf(matcher, "target").join(", ") },
              { title: t("Comment"), render: (matcher) => textOf(matcher, "comment"), wide: true },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}

export default function NotificationsPage() {
  const query = useGet<NotificationStatus>("/sauh/notifications");
  return (
    <Page
      title={t("Notifications")}
      description={t("Matchers route events, such as a fenced node or a failed replication job, to targets.")}
    >
      <Loaded query={query}>
        {(status) => {
          const targets = status.targets ?? [];
          return (
            <>
              {status.problems?.map((problem) => (
                <Notice key={problem} tone="bad" title={t("The configuration has an error")}>
                  {problem}
                </Notice>
              ))}
              {targets.map(
                ({ name, error }) =>
                  error && (
                    <Notice key={name} tone="bad" title={t("Delivery to {{name}} is failing", { name })}>
                      {sentence(error)}
                    </Notice>
                  ),
              )}
              {!targets.some(({ state }) => state === "ok" || state === "failing") && (
                <Notice tone="info">{t("Nothing is sent until a matcher routes events to a target.")}</Notice>
              )}
              <Targets targets={targets} />
              <Matchers targets={targets.map(({ name }) => name)} />
            </>
          );
        }}
      </Loaded>
    </Page>
  );
}
