import { NativeSelect, TextInput } from "@mantine/core";
import { IconSearch } from "@tabler/icons-react";

import { taskState } from "@/api";
import { t } from "@/i18n";
import { Loaded, Notice, Paged, Panel, useUrlState } from "@/ui";

import { taskGuest, taskName } from "./names";
import { TaskTable, useTasks } from "./TaskTable";

/** The tasks of the cluster, of one node or of one guest, with filters. */
export default function TaskHistory({ node, vmid }: { node?: string; vmid?: number }) {
  const query = useTasks();
  const [text, setText] = useUrlState("q");
  const [state, setState] = useUrlState("status");

  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  const tasks = (query.data?.tasks ?? []).filter((task) => {
    const terms = `${taskName(task.type, task.id)} ${task.type} ${task.id} ${task.node} ${task.user}`.toLowerCase();
    return (
      (node === undefined || task.node === node) &&
      (vmid === undefined || (taskGuest(task) === vmid && !task.former)) &&
      (!state || taskState(task) === state) &&
      words.every((word) => terms.includes(word))
    );
  });
  const silent = query.data?.silent?.filter((one) => node === undefined || one === node) ?? [];
  const filters = (
    <>
      <TextInput
        size="xs"
        aria-label={t("Filter tasks")}
        placeholder={t("Filter tasks")}
        leftSection={<IconSearch size={14} aria-hidden />}
        value={text}
        onChange={(event) => setText(event.currentTarget.value)}
      />
      <NativeSelect
        size="xs"
        aria-label={t("Status")}
        value={state}
        onChange={(event) => setState(event.currentTarget.value)}
        data={[
          { value: "", label: t("Any status") },
          { value: "running", label: t("In progress") },
          { value: "failed", label: t("Failed") },
          { value: "warning", label: t("Warnings") },
          { value: "ok", label: t("Succeeded") },
        ]}
      />
    </>
  );
  return (
    <>
      {silent.length > 0 && (
        <Notice tone="warn">
          {t("The tasks of these nodes are missing, because they do not respond: {{nodes}}", {
            nodes: silent.join(", "),
          })}
        </Notice>
      )}
      <Panel title={t("Task history")} actions={filters} flush>
        <Loaded query={query}>
          {() => <Paged rows={tasks}>{(page) => <TaskTable tasks={page} label={t("Tasks")} />}</Paged>}
        </Loaded>
      </Panel>
    </>
  );
}
