import { Button, Skeleton, Stack, Text } from "@mantine/core";
import {
  type Icon,
  IconAlertCircle,
  IconAlertTriangle,
  IconCircleCheck,
  IconInbox,
  IconInfoCircle,
} from "@tabler/icons-react";
import { type ReactNode, useState } from "react";

import { ApiError, type Query, TaskError } from "@/api";
import { t } from "@/i18n";

import { formatTime, sentence } from "./format";
import { href, TextLink } from "./links";
import classes from "./ui.module.css";

export type Tone = "good" | "warn" | "bad" | "info" | "neutral";

const toneIcons: Record<Tone, Icon> = {
  good: IconCircleCheck,
  warn: IconAlertTriangle,
  bad: IconAlertCircle,
  info: IconInfoCircle,
  neutral: IconInfoCircle,
};

interface NoticeProps {
  tone?: Tone;
  title?: string;
  action?: ReactNode;
  children?: ReactNode;
}

export function Notice({ tone = "info", title, action, children }: NoticeProps) {
  const ToneIcon = toneIcons[tone];
  return (
    <div className={classes.notice} data-tone={tone} role={tone === "bad" ? "alert" : "status"}>
      <ToneIcon size={17} aria-hidden />
      <div className={classes.noticeText}>
        {title && <strong>{title}</strong>}
        {children}
      </div>
      {action}
    </div>
  );
}

/** The message of an error, with a remedy where the server's own text has none. */
export function errorText(error: unknown): string {
  if (!(error instanceof ApiError)) return error instanceof Error ? error.message : String(error);
  if (error.status === 0) return t("This node does not respond. Check your connection, or open another node.");
  if (error.status === 401) return t("Your session has expired. Log in again.");
  if (error.kind === "no-quorum")
    return t("The cluster has no quorum, so nothing can be changed. Bring a majority of the nodes online.");
  const fields = Object.entries(error.fields).map(([name, message]) => `${name}: ${message}`);
  return fields.length > 0 ? fields.join("\n") : sentence(error.message);
}

export function ErrorNotice({ error, title, onRetry }: { error: unknown; title?: string; onRetry?: () => void }) {
  const retry = onRetry && !(error instanceof ApiError && error.status === 403) && (
    <Button variant="default" onClick={onRetry}>
      {t("Retry")}
    </Button>
  );
  return (
    <Notice tone="bad" title={title} action={retry}>
      {errorText(error)}
      {error instanceof TaskError && (
        <>
          {" "}
          <a className={classes.link} href={href.task(error.upid)} target="_blank" rel="noreferrer">
            {t("View log")}
          </a>
        </>
      )}
    </Notice>
  );
}

interface EmptyProps {
  icon?: Icon;
  title: string;
  /** Explains the purpose of the missing item, or how to add one. */
  children?: ReactNode;
  action?: ReactNode;
}

export function Empty({ icon: EmptyIcon = IconInbox, title, children, action }: EmptyProps) {
  return (
    <div className={classes.empty}>
      <EmptyIcon size={20} aria-hidden />
      <Text fw={600}>{title}</Text>
      {children && (
        <Text size="sm" c="dimmed" component="div">
          {children}
        </Text>
      )}
      {action && <div style={{ marginTop: 6 }}>{action}</div>}
    </div>
  );
}

export function NotFound({ title }: { title: string }) {
  return (
    <Empty icon={IconAlertCircle} title={title} action={<TextLink to="/">{t("Go to the overview")}</TextLink>}>
      {t("It does not exist, or you do not have permission to see it.")}
    </Empty>
  );
}

export function Loading() {
  return (
    <Stack gap="sm" p="md" role="status" aria-busy aria-label={t("Loading")}>
      <Skeleton height={12} width="35%" />
      <Skeleton height={12} width="80%" />
      <Skeleton height={12} width="60%" />
    </Stack>
  );
}

/**
 * Renders the loading and error states of a query, or its data. Data that can no longer be refreshed stays visible
 * with its age.
 */
export function Loaded<T>({ query, children }: { query: Query<T>; children: (data: T) => ReactNode }) {
  // A failed query without data loses its error while it is refetched. Showing the skeleton again would flicker.
  const [lastError, setLastError] = useState(query.error);
  if (query.error && query.error !== lastError) setLastError(query.error);
  const error = query.error ?? (query.data === undefined && query.errorUpdateCount > 0 ? lastError : null);
  if (query.data === undefined) {
    if (!error) return <Loading />;
    return (
      <div className={classes.loadError}>
        <ErrorNotice error={error} title={t("Cannot load the data")} onRetry={() => void query.refetch()} />
      </div>
    );
  }
  return (
    <>
      {/* The frame already reports that this node is unreachable. */}
      {error && error.status !== 0 && (
        <div className={classes.loadError}>
          <Notice tone="warn" title={t("Showing data from {{time}}", { time: formatTime(query.dataUpdatedAt / 1000) })}>
            {errorText(error)}
          </Notice>
        </div>
      )}
      {children(query.data)}
    </>
  );
}
