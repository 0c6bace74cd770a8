import { Button, Center, Group, NativeSelect, PasswordInput, Stack, Text, TextInput } from "@mantine/core";
import { useForm } from "@mantine/form";
import { useEffect, useState } from "react";

import { api, ApiError, type Params, reloadSession, useGet } from "@/api";
import type { Realm } from "@/api/wire";
import { realmTypeName } from "@/features/access/data";
import { t } from "@/i18n";
import { FormError, Notice, Panel, required, useSubmit } from "@/ui";

import { Preferences } from "./Preferences";

interface LoginResult {
  username: string;
  /** Set if a second factor is required. */
  "tfa-challenge"?: string;
}

const realmKey = "sauh.realm";
const returnKey = "sauh.return";

/** The server gives no reason for a refusal, so that it does not reveal which users exist. */
async function logIn(params: Params, field: string, refusal: string): Promise<LoginResult> {
  try {
    const result = await api.post<LoginResult>("/sauh/session", params);
    if (!result["tfa-challenge"]) {
      localStorage.setItem("sauh.renewed", String(Date.now()));
      await reloadSession();
    }
    return result;
  } catch (error) {
    throw error instanceof ApiError && error.status === 401
      ? new ApiError(refusal, 400, "", { [field]: refusal })
      : error;
  }
}

/** Finishes an OpenID login if the provider has just sent the browser back. */
function useOpenIdReturn(): Error | undefined {
  const [error, setError] = useState<Error>();
  useEffect(() => {
    const query = new URLSearchParams(location.search);
    const target = sessionStorage.getItem(returnKey);
    if (!query.has("state") || target === null) return;
    sessionStorage.removeItem(returnKey);
    history.replaceState(null, "", target);
    const params = { code: query.get("code") ?? "", state: query.get("state"), "redirect-url": location.origin };
    logIn(params, "realm", "").catch(() =>
      setError(
        new Error(t("The OpenID login failed. Try again, or ask an administrator to check the node's journal.")),
      ),
    );
  }, []);
  return error;
}

function PasswordStep({ onChallenge }: { onChallenge: (result: LoginResult) => void }) {
  const domains = useGet<Realm[]>("/access/domains", undefined, { poll: false, live: false });
  const realms = domains.data ?? [];
  const openIdError = useOpenIdReturn();
  const form = useForm({ initialValues: { username: "", password: "", realm: "" } });
  // Every cluster has the realm pve.
  const standalone = domains.data?.every((one) => one.realm !== "pve");
  const username = standalone ? "root" : form.values.username;
  const realm =
    realms.find((one) => username.endsWith(`@${one.realm}`)) ??
    realms.find((one) => one.realm === form.values.realm) ??
    realms.find((one) => username.trim() === "root" && one.realm === "pam") ??
    realms.find((one) => one.realm === localStorage.getItem(realmKey)) ??
    realms.find((one) => one.default) ??
    realms.find((one) => one.realm === "pve");
  const openId = realm?.type === "openid";

  const { submit, pending, error } = useSubmit({
    form,
    onSubmit: async ({ password }) => {
      if (realm && !standalone) localStorage.setItem(realmKey, realm.realm);
      if (openId) {
        const params = { realm: realm.realm, "redirect-url": location.origin };
        const provider = new URL(await api.post("/access/openid/auth-url", params));
        if (!["https:", "http:"].includes(provider.protocol))
          throw new Error(t("The provider's address is not valid."));
        sessionStorage.setItem(returnKey, location.pathname + location.search);
        return location.assign(provider);
      }
      if (!username.trim()) return form.setFieldError("username", required(username));
      const suffix = realm && !username.endsWith(`@${realm.realm}`) ? `@${realm.realm}` : "";
      const refusal = standalone
        ? t("Wrong password. After several failures, wait a minute before you retry.")
        : t("Wrong user name, password or realm. After several failures, wait a minute before you retry.");
      const result = await logIn({ username: username.trim() + suffix, password }, "password", refusal);
      if (result["tfa-challenge"]) onChallenge(result);
    },
  });

  const realmName = (one: Realm) => (!["pam", "pve"].includes(one.type) && one.comment) || realmTypeName(one.type);
  return (
    <form onSubmit={submit} noValidate>
      <Stack>
        {standalone && (
          <Notice title={t("This node is not in a cluster yet.")}>
            {t("Log in with its root password to create or join one.")}
          </Notice>
        )}
        {!openId && (
          <>
            <TextInput
              label={t("User name")}
              autoFocus
              autoComplete="username"
              autoCapitalize="none"
              {...form.getInputProps("username")}
              value={username}
              readOnly={standalone}
            />
            <PasswordInput
              key={standalone ? "focused" : ""}
              autoFocus={standalone}
              label={t("Password")}
              autoComplete="current-password"
              {...form.getInputProps("password")}
            />
          </>
        )}
        <NativeSelect
          display={standalone ? "none" : undefined}
          label={t("Realm")}
          data={realms.map((one) => ({ value: one.realm, label: `${realmName(one)} (${one.realm})` }))}
          value={realm?.realm ?? ""}
          onChange={({ currentTarget: { value } }) =>
            form.setValues({ realm: value, username: realm ? username.replace(`@${realm.realm}`, "") : username })
          }
        />
        <FormError error={error ?? openIdError ?? domains.error ?? undefined} />
        <Button type="submit" h={38} loading={pending}>
          {openId ? t("Continue to the provider") : t("Log in")}
        </Button>
      </Stack>
    </form>
  );
}

function SecondFactorStep({ challenge, onBack }: { challenge: LoginResult; onBack: () => void }) {
  const form = useForm({ initialValues: { code: "" }, validate: { code: required } });
  const { submit, pending, error } = useSubmit({
    form,
    onSubmit: (values) => {
      const code = values.code.replace(/\s/g, "");
      const password = `${/^\d{6,8}$/.test(code) ? "totp" : "recovery"}:${code}`;
      const refusal = t("Wrong or expired code. Wait for the next code, or go back and log in again.");
      return logIn({ ...challenge, password }, "code", refusal);
    },
  });
  return (
    <form onSubmit={submit} noValidate>
      <Stack>
        <TextInput
          label={t("Verification code")}
          description={t("Enter the code from your authenticator app, or a recovery key.")}
          autoFocus
          autoComplete="one-time-code"
          {...form.getInputProps("code")}
        />
        <FormError error={error} />
        <Group grow>
          <Button variant="default" h={38} onClick={onBack}>
            {t("Back")}
          </Button>
          <Button type="submit" h={38} loading={pending}>
            {t("Verify")}
          </Button>
        </Group>
      </Stack>
    </form>
  );
}

export function Login() {
  const [challenge, setChallenge] = useState<LoginResult>();
  useEffect(() => {
    document.title = `${t("Log in")} · Sauh`;
  }, []);
  return (
    <Center component="main" mih="100dvh" p="md">
      <Stack w={380} gap="lg" pb="8vh">
        <Stack align="center" gap={6}>
          <img src="/icon.svg" alt="" width={44} height={44} />
          <Text component="h1" fz={22} fw={600} mt={6}>
            {t("Log in to Sauh")}
          </Text>
          <Text size="sm" c="dimmed">
            {location.host}
          </Text>
        </Stack>
        <Panel>
          {challenge ? (
            <SecondFactorStep challenge={challenge} onBack={() => setChallenge(undefined)} />
          ) : (
            <PasswordStep onChallenge={setChallenge} />
          )}
        </Panel>
        <Group justify="center" gap={4}>
          <Preferences />
        </Group>
      </Stack>
    </Center>
  );
}
