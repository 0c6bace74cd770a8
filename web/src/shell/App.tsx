import { Center, MantineProvider } from "@mantine/core";
import { Notifications } from "@mantine/notifications";
import { QueryClientProvider } from "@tanstack/react-query";
import { lazy, Suspense, useEffect, useMemo } from "react";

import { api, queryClient, type Session, SessionContext, useSessionQuery } from "@/api";
import { followEvents } from "@/api/events";
import { t } from "@/i18n";
import { Boundary, DialogHost, ErrorNotice, TagColors } from "@/ui";
import { cssVariables, theme } from "@/ui/theme";

import { Frame } from "./Frame";
import { Login } from "./Login";
import { Preferences } from "./Preferences";

const SetupPage = lazy(() => import("@/features/setup/SetupPage"));

/** A ticket is valid for two hours. */
const renewIntervalMs = 15 * 60_000;

function LoggedIn({ session }: { session: Session }) {
  const { username, cluster, node, version, quorate, nodes } = session;
  // The CSRF token changes with every poll, and must not render the whole page again.
  const value = useMemo(
    () => ({ username, cluster, node, version, quorate, nodes }),
    [username, cluster, node, version, quorate, nodes],
  );
  useEffect(followEvents, []);
  useEffect(() => {
    // If the renewal fails, the session poll detects the cause.
    const renew = () => void api.post("/sauh/session").catch(() => {});
    const timer = setInterval(renew, renewIntervalMs);
    if (Date.now() - Number(localStorage.getItem("sauh.renewed")) > renewIntervalMs) {
      localStorage.setItem("sauh.renewed", String(Date.now()));
      renew();
    }
    return () => {
      clearInterval(timer);
      queryClient.removeQueries({ predicate: (query) => query.queryKey[0] !== "/sauh/session" });
    };
  }, []);
  return (
    <SessionContext value={value}>
      <TagColors>
        <Frame />
        <DialogHost />
      </TagColors>
      <Notifications position="bottom-right" limit={4} containerWidth={380} mb={36} />
    </SessionContext>
  );
}

function Root() {
  const { data: session, error, refetch } = useSessionQuery();
  if (session?.cluster === "")
    return (
      <Suspense>
        <SetupPage node={session.node} footer={<Preferences />} />
      </Suspense>
    );
  if (session) return <LoggedIn key={session.username} session={session} />;
  if (session === null) return <Login />;
  if (!error) return null;
  return (
    <Center component="main" h="100dvh" p="md">
      <ErrorNotice error={error} title={t("Cannot load the data")} onRetry={() => void refetch()} />
    </Center>
  );
}

export function App() {
  return (
    <MantineProvider theme={theme} cssVariablesResolver={cssVariables} defaultColorScheme="auto">
      <QueryClientProvider client={queryClient}>
        <Boundary>
          <Root />
        </Boundary>
      </QueryClientProvider>
    </MantineProvider>
  );
}
