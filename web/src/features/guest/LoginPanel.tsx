import { Button, Stack, Text } from "@mantine/core";

import {
  type Guest,
  isContainer,
  type Task,
  taskApiPath,
  taskPath,
  useGet,
  useGuestAddresses,
  useGuestConfig,
  useSession,
} from "@/api";
import type { LogLine } from "@/api/wire";
import { forgetLaunch, launches } from "@/features/create/launched";
import { t } from "@/i18n";
import { CopyBlock, Notice, Panel, sentence, TaskProgress } from "@/ui";

import { type Forward, sshCommand } from "./login";

/** Shows the last phase of a launch (the task that creates and starts a guest): the wait for SSH, or its error. */
function LaunchState({ upid }: { upid: string }) {
  const log = useGet<LogLine[]>(`${taskApiPath(upid)}/log`, { limit: 0 }, { poll: false });
  const ended = log.data?.at(-1)?.t.startsWith("TASK ") ?? false;
  const task = useGet<Task>(taskPath(upid), undefined, { poll: !ended && 1000 });
  const problems = log.data?.flatMap((line) => /(?:NOTE|WARN): (.*(?:console|port forward).*)/.exec(line.t)?.[1] ?? []);
  return (
    <>
      <TaskProgress task={task.data} />
      {problems?.map((problem) => (
        <Notice key={problem} tone="warn">
          {sentence(problem)}
        </Notice>
      ))}
    </>
  );
}

/** The user's launch of this guest. The task shows whether the ID has since been reused by another guest. */
function useOwnLaunch(vmid: number) {
  const { username } = useSession();
  const stored = launches.useValue()[vmid];
  const launch = stored?.by === username ? stored : undefined;
  const task = useGet<Task>(launch ? taskPath(launch.upid) : "", undefined, { enabled: launch !== undefined });
  return task.isFetchedAfterMount && task.data && !task.data.former ? launch : undefined;
}

export function LoginPanel({ guest }: { guest: Guest }) {
  const launch = useOwnLaunch(guest.vmid);
  const config = useGuestConfig(guest).data;
  const forwards = useGet<Forward[]>("/sauh/sdn/forwards", undefined, { poll: 15_000 }).data ?? [];
  const ips = useGuestAddresses().data?.find(({ vmid }) => vmid === guest.vmid)?.ips ?? [];
  const user = isContainer(guest) ? "root" : String(config?.ciuser ?? "");
  const ssh = sshCommand(guest.vmid, user, forwards, ips);
  return (
    <Panel title={t("How to log in")}>
      <Stack gap="xs">
        {launch?.password && (
          <Notice
            tone="warn"
            title={t("Generated password of {{user}}", { user: launch.user ?? "" })}
            action={
              <Button variant="default" onClick={() => forgetLaunch(guest.vmid)}>
                {t("Hide")}
              </Button>
            }
          >
            {t("Save it now. It is not shown again.")}
            <CopyBlock value={launch.password} />
          </Notice>
        )}
        {launch && <LaunchState upid={launch.upid} />}
        <Text size="sm">
          {ssh
            ? t("If the guest runs an SSH server:")
            : t("The guest has no port forward for SSH and no known address.")}
        </Text>
        {ssh && <CopyBlock value={ssh} />}
        <Text size="sm">{t("Without SSH, use the Console tab or this command:")}</Text>
        <CopyBlock value={`sauh ${isContainer(guest) ? "ct enter" : "vm console"} ${guest.vmid}`} />
      </Stack>
    </Panel>
  );
}
