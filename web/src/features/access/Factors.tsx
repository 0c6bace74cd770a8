import { Button, Center, Text, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { IconDeviceMobile } from "@tabler/icons-react";
import { type ReactNode, useState } from "react";
import { encode } from "uqr";

import { api, path, useCan, useGet, useSession } from "@/api";
import { t } from "@/i18n";
import {
  AddButton,
  CopyBlock,
  DataTable,
  Dialog,
  Empty,
  formatTime,
  FormDialog,
  Loaded,
  openDialog,
  Panel,
  required,
  Status,
} from "@/ui";

import type { Factor } from "./data";
import { isOwnPasswordError, OwnPassword } from "./passwords";
import { SecretDialog } from "./SecretDialog";

const factorsPath = (userid: string) => path`/access/tfa/${userid}`;
const factorName = (factor: Factor) =>
  factor.type === "recovery" ? t("Recovery keys") : factor.description || t("Authenticator app");

/** 160 random bits in base 32. */
function newSecret(): string {
  return Array.from(
    crypto.getRandomValues(new Uint8Array(32)),
    (byte) => "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567"[byte % 32],
  ).join("");
}

function QrCode({ text }: { text: string }) {
  const { data, size } = encode(text, { border: 3 });
  const squares = data.flatMap((row, y) => row.map((dark, x) => (dark ? `M${x} ${y}h1v1h-1z` : ""))).join("");
  return (
    <svg viewBox={`0 0 ${size} ${size}`} width={190} role="img" aria-label={t("QR code")} shapeRendering="crispEdges">
      <rect width={size} height={size} fill="white" />
      <path d={squares} fill="black" />
    </svg>
  );
}

function AppDialog({ userid }: { userid: string }) {
  const [secret] = useState(newSecret);
  const issuer = `Sauh ${useSession().cluster}`;
  const totp = path`otpauth://totp/${issuer}:${userid}?secret=${secret}&issuer=${issuer}`;
  const form = useForm({ initialValues: { description: "", value: "", password: "" }, validate: { value: required } });
  return (
    <FormDialog
      title={t("Add an authenticator app")}
      submitLabel={t("Add")}
      form={form}
      fieldFor={(error) => (isOwnPasswordError(error) ? "password" : undefined)}
      onSubmit={({ description, value, password }) =>
        api.post(factorsPath(userid), {
          type: "totp",
          totp,
          description,
          value: value.replace(/\s/g, ""),
          password: password || undefined,
        })
      }
    >
      <Text size="sm">{t("Scan the code with an authenticator app, or type the key into it.")}</Text>
      <Center>
        <QrCode text={totp} />
      </Center>
      <CopyBlock value={secret} />
      <TextInput
        data-autofocus
        label={t("Verification code")}
        inputMode="numeric"
        autoComplete="one-time-code"
        {...form.getInputProps("value")}
      />
      <TextInput label={t("Description")} {...form.getInputProps("description")} />
      <OwnPassword {...form.getInputProps("password")} />
    </FormDialog>
  );
}

interface ConfirmedProps {
  title: string;
  submitLabel: string;
  danger?: boolean;
  children: ReactNode;
  send: (password: string | undefined) => Promise<unknown>;
}

/** A dialog for a change whose only input is the user's own password. */
function ConfirmedDialog({ children, send, ...dialog }: ConfirmedProps) {
  const form = useForm({ initialValues: { password: "" } });
  return (
    <FormDialog
      {...dialog}
      form={form}
      fieldFor={(error) => (isOwnPasswordError(error) ? "password" : undefined)}
      onSubmit={({ password }) => send(password || undefined)}
    >
      <Text size="sm">{children}</Text>
      <OwnPassword data-autofocus {...form.getInputProps("password")} />
    </FormDialog>
  );
}

function createRecoveryKeys(userid: string): void {
  const send = async (password?: string) => {
    const { recovery } = await api.post<{ recovery: string[] }>(factorsPath(userid), { type: "recovery", password });
    openDialog(<SecretDialog title={t("Recovery keys")} values={[[t("Each key works once"), recovery.join("\n")]]} />);
  };
  openDialog(
    <ConfirmedDialog
      title={t("Create recovery keys for {{name}}?", { name: userid })}
      submitLabel={t("Create")}
      send={send}
    >
      {t("A recovery key replaces the code if the authenticator app is lost. Earlier keys stop working.")}
    </ConfirmedDialog>,
  );
}

export function Factors({ userid }: { userid: string }) {
  const query = useGet<Factor[]>(factorsPath(userid), undefined, { poll: 30_000 });
  const { username } = useSession();
  const can = useCan();
  const mayEdit = username === userid || (can.anywhere("User.Modify") && userid !== "root@pam");
  const change = (
    factor: Factor,
    title: string,
    label: string,
    message: string,
    send: (at: string, password?: string) => Promise<unknown>,
  ) => ({
    label,
    hidden: !mayEdit,
    onClick: () =>
      openDialog(
        <ConfirmedDialog
          title={title}
          submitLabel={label}
          danger={Boolean(factor.enable)}
          send={(password) => send(factorsPath(userid) + path`/${factor.id}`, password)}
        >
          {message}
        </ConfirmedDialog>,
      ),
  });
  const actions = (factor: Factor) => {
    const name = factorName(factor);
    const lost = t("{{name}} can no longer log in with it. Without any second factor, the password is enough.", {
      name: userid,
    });
    const toggle = factor.enable
      ? change(factor, t("Disable {{name}}?", { name }), t("Disable"), lost, (at, password) =>
          api.put(at, { enable: false, password }),
        )
      : change(
          factor,
          t("Enable {{name}}?", { name }),
          t("Enable"),
          t("The login then asks for a code."),
          (at, password) => api.put(at, { enable: true, password }),
        );
    const remove = change(factor, t("Delete {{name}}?", { name }), t("Delete"), lost, (at, password) =>
      api.delete(at, { password }),
    );
    return [...(factor.type === "totp" ? [toggle] : []), { ...remove, danger: true }];
  };
  const buttons = mayEdit && (
    <>
      {query.data?.some(({ type }) => type === "totp") && (
        <Button variant="default" onClick={() => createRecoveryKeys(userid)}>
          {t("Create recovery keys")}
        </Button>
      )}
      {username === userid && (
        <AddButton secondary label={t("Add authenticator app")} dialog={<AppDialog userid={userid} />} />
      )}
    </>
  );
  return (
    <Panel title={t("Two-factor authentication")} actions={buttons} flush>
      <Loaded query={query}>
        {(factors) => (
          <DataTable
            label={t("Second factors")}
            rows={factors}
            rowKey={({ id }) => id}
            rowName={factorName}
            actions={actions}
            empty={
              <Empty icon={IconDeviceMobile} title={t("No second factor")}>
                {t("With an authenticator app, the login also asks for a time-based code (TOTP).")}
              </Empty>
            }
            columns={[
              { title: t("Name"), render: factorName },
              {
                title: t("Status"),
                render: ({ enable }) => (
                  <Status tone={enable ? "good" : "neutral"}>{enable ? t("Enabled") : t("Disabled")}</Status>
                ),
              },
              { title: t("Created"), render: ({ created }) => formatTime(created), wide: true },
            ]}
          />
        )}
      </Loaded>
    </Panel>
  );
}

export function FactorsDialog({ userid }: { userid: string }) {
  return (
    <Dialog title={t("Second factors of {{name}}", { name: userid })} size="lg">
      <Factors userid={userid} />
    </Dialog>
  );
}
