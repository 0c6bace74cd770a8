import {
  Button,
  Center,
  Checkbox,
  Group,
  NativeSelect,
  SegmentedControl,
  Stack,
  Text,
  Textarea,
  TextInput,
} from "@mantine/core";
import { useForm, type UseFormReturnType } from "@mantine/form";
import { type ReactNode, useEffect, useState } from "react";

import { api, ApiError, logOut, type Params, useGet } from "@/api";
import type { NodeInfo } from "@/api/wire";
import { t } from "@/i18n";
import { Advanced, choices, FormError, Notice, Panel, required, useSubmit } from "@/ui";

/** A cluster member has a new certificate, which the browser accepts only on a page load. */
const reload = () => location.assign("/");

/** Creating or joining a cluster ends the node's sessions, and the browser does not accept its new certificate yet. */
const mayHaveJoined = (error: unknown) => error instanceof ApiError && [0, 401].includes(error.status);

function ReloadNotice() {
  const button = (
    <Button variant="default" onClick={reload}>
      {t("Reload")}
    </Button>
  );
  return (
    <Notice tone="warn" action={button}>
      {t("The node may be in a cluster by now, or your session has ended. Reload the page.")}
    </Notice>
  );
}

interface ClusterFormProps<V> {
  form: UseFormReturnType<V>;
  apiPath: string;
  submitLabel: string;
  /** The node no longer responds as a standalone node. */
  lost: boolean;
  onPending: (pending: boolean) => void;
  onDone: () => void;
  children: ReactNode;
}

function ClusterForm<V extends Params>({
  form,
  apiPath,
  submitLabel,
  lost,
  onPending,
  onDone,
  children,
}: ClusterFormProps<V>) {
  const onSubmit = (values: V) => {
    onPending(true);
    return api.post(apiPath, values).finally(() => onPending(false));
  };
  const { submit, pending, error } = useSubmit({ form, onSubmit }, onDone);
  return (
    <form onSubmit={submit} noValidate>
      <Stack>
        {children}
        <Notice>
          {t(
            "The node then gets a certificate from the cluster. Your browser will warn you once more, and you log in again.",
          )}
        </Notice>
        {!mayHaveJoined(error) && <FormError error={error} />}
        {!pending && (lost || mayHaveJoined(error)) && <ReloadNotice />}
        <Button type="submit" h={38} loading={pending}>
          {submitLabel}
        </Button>
      </Stack>
    </form>
  );
}

type Progress = Pick<ClusterFormProps<unknown>, "lost" | "onPending" | "onDone">;

function CreateForm(progress: Progress) {
  const form = useForm({
    initialValues: { clustername: "", "ha-profile": "default" },
    validate: { clustername: required },
    transformValues: (values) => ({ ...values, clustername: values.clustername.trim() }),
  });
  return (
    <ClusterForm form={form} apiPath="/cluster/config" submitLabel={t("Create cluster")} {...progress}>
      <Text size="sm">{t("Create the cluster on your first node only. The other nodes join it.")}</Text>
      <TextInput
        label={t("Cluster name")}
        description={t("Up to 15 letters, digits and hyphens. It cannot be changed later.")}
        autoCapitalize="none"
        {...form.getInputProps("clustername")}
      />
      <Advanced>
        <NativeSelect
          label={t("HA profile")}
          description={t(
            "How long HA waits before it recovers the guests of a failed node. It cannot be changed later.",
          )}
          data={choices({
            default: t("Default: 10.5 s"),
            fast: t("Fast: 5.5 s, if network outages never last 4 s"),
            slow: t("Slow: 42 s, for emulated or very slow machines"),
          })}
          {...form.getInputProps("ha-profile")}
        />
      </Advanced>
    </ClusterForm>
  );
}

function JoinForm(progress: Progress) {
  const form = useForm({ initialValues: { key: "", witness: false }, validate: { key: required } });
  return (
    <ClusterForm form={form} apiPath="/sauh/cluster/join" submitLabel={t("Join cluster")} {...progress}>
      <Text size="sm">
        {t("Log in as root on a node of the cluster, open Nodes, select Add node, and copy the join key.")}
      </Text>
      <Textarea
        label={t("Join key")}
        placeholder="sauh1-…"
        rows={4}
        autoComplete="off"
        spellCheck={false}
        {...form.getInputProps("key")}
      />
      <Advanced>
        <Checkbox
          label={t("Join as a witness")}
          description={t("A witness only votes and runs no guests. With one, a cluster of two nodes can have HA.")}
          {...form.getInputProps("witness", { type: "checkbox" })}
        />
      </Advanced>
    </ClusterForm>
  );
}

function Choice({ onDone }: { onDone: () => void }) {
  const [mode, setMode] = useState("create");
  const [pending, setPending] = useState(false);
  // The node can also create or join a cluster from another tab, its console, or this page before a reload.
  const info = useGet<NodeInfo>("/sauh/nodes/localhost/info", undefined, { poll: !pending && 2000, live: false });
  const former = info.data?.standalone?.former;
  const lost = mayHaveJoined(info.error) || Boolean(info.data?.cluster_member);
  const Form = mode === "create" ? CreateForm : JoinForm;
  return (
    <Stack>
      {former && <Notice title={t("Previous membership")}>{`${info.data?.node} ${former}`}</Notice>}
      <SegmentedControl
        aria-label={t("Action")}
        fullWidth
        data={choices({ create: t("Create cluster"), join: t("Join cluster") })}
        disabled={pending}
        value={mode}
        onChange={setMode}
      />
      <Form lost={lost} onPending={setPending} onDone={onDone} />
    </Stack>
  );
}

function Done({ node }: { node: string }) {
  return (
    <Stack>
      <Notice tone="good">{t("{{node}} is now a member of the cluster.", { node })}</Notice>
      <Text size="sm">
        {t(
          "Your browser will now warn you about the node's new certificate. Accept it, and log in as root with the same password.",
        )}
      </Text>
      <Button h={38} onClick={reload}>
        {t("Continue to the login")}
      </Button>
    </Stack>
  );
}

/** The only page of a node without a cluster. */
export default function SetupPage({ node, footer }: { node: string; footer: ReactNode }) {
  const [done, setDone] = useState(false);
  const title = t("Set up {{node}}", { node });
  useEffect(() => {
    document.title = `${title} · Sauh`;
  }, [title]);
  return (
    <Center component="main" mih="100dvh" p="md">
      <Stack w={480} maw="100%" gap="lg" pb="8vh">
        <Stack align="center" gap={6}>
          <img src="/icon.svg" alt="" width={44} height={44} />
          <Text component="h1" fz={22} fw={600} mt={6}>
            {title}
          </Text>
          <Text size="sm" c="dimmed">
            {done ? location.host : t("This node is not in a cluster yet.")}
          </Text>
        </Stack>
        <Panel>{done ? <Done node={node} /> : <Choice onDone={() => setDone(true)} />}</Panel>
        {!done && (
          <Group justify="center" gap={4}>
            {footer}
            <Button variant="default" ml={8} onClick={() => void logOut().catch(reload)}>
              {t("Log out")}
            </Button>
          </Group>
        )}
      </Stack>
    </Center>
  );
}
