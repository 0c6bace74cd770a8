import { taskApiPath, useGet } from "@/api";
import type { LogLine } from "@/api/wire";
import { t } from "@/i18n";
import { Loaded, PlainText } from "@/ui";

/** The log of a task. It follows new lines while the task runs. */
export function TaskLog({ upid, running, maxHeight }: { upid: string; running: boolean; maxHeight?: number }) {
  // A limit of 0 returns all lines.
  const query = useGet<LogLine[]>(`${taskApiPath(upid)}/log`, { limit: 0 }, { poll: running ? 1000 : 10_000 });
  return (
    <Loaded query={query}>
      {(lines) => (
        <PlainText label={t("Log")} text={lines.map((line) => line.t).join("\n")} maxHeight={maxHeight} follow />
      )}
    </Loaded>
  );
}
