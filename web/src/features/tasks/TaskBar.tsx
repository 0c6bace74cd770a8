import { UnstyledButton } from "@mantine/core";
import { useLocalStorage } from "@mantine/hooks";
import { IconChevronDown, IconChevronUp } from "@tabler/icons-react";

import { taskState } from "@/api";
import { plural, t } from "@/i18n";
import { Loaded, RelativeTime, Status } from "@/ui";

import { taskTitle } from "./names";
import classes from "./tasks.module.css";
import { TaskStatus, TaskTable, useTasks } from "./TaskTable";

/** The task log at the bottom of every page. Closed, it shows the newest task. */
export function TaskBar() {
  const [open, setOpen] = useLocalStorage({ key: "sauh.taskLog", defaultValue: false });
  const query = useTasks();
  const tasks = query.data?.tasks ?? [];
  const running = tasks.filter((task) => taskState(task) === "running").length;
  const newest = tasks[0];
  const Chevron = open ? IconChevronDown : IconChevronUp;
  return (
    <section className={classes.bar} aria-label={t("Task log")}>
      <div className={classes.head}>
        <UnstyledButton className={classes.toggle} aria-expanded={open} onClick={() => setOpen(!open)}>
          <Chevron size={15} aria-hidden />
          <strong>{t("Task log")}</strong>
        </UnstyledButton>
        {running > 0 && (
          <Status tone="info">{plural(running, "{{count}} task running", "{{count}} tasks running")}</Status>
        )}
        {newest && !open && (
          <span className={classes.newest}>
            <span>
              {taskTitle(newest)} · <RelativeTime time={newest.endtime ?? newest.starttime} />
            </span>
            {newest.endtime && <TaskStatus task={newest} />}
          </span>
        )}
      </div>
      {open && (
        <div className={classes.list}>
          <Loaded query={query}>{() => <TaskTable tasks={tasks.slice(0, 30)} label={t("Recent tasks")} />}</Loaded>
        </div>
      )}
    </section>
  );
}
