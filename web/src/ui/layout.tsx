import { Group, Stack, Text } from "@mantine/core";
import { Fragment, type ReactNode, Suspense, useEffect, useRef } from "react";
import { Link } from "wouter";

import { t } from "@/i18n";

import { Loading, NotFound, type Tone } from "./states";
import { Meter } from "./status";
import classes from "./ui.module.css";

interface PageProps {
  title: string;
  /** Badges beside the title. */
  status?: ReactNode;
  description?: ReactNode;
  actions?: ReactNode;
  children: ReactNode;
}

/** The heading and spacing of a page. It also sets the title of the browser tab. */
export function Page({ title, status, description, actions, children }: PageProps) {
  useEffect(() => {
    document.title = `${title} · Sauh`;
  }, [title]);
  return (
    <div className={classes.page}>
      <Group justify="space-between" align="flex-start" gap="sm">
        <div>
          <Group gap="4px 10px">
            <h1 className={classes.pageTitle}>{title}</h1>
            {status}
          </Group>
          {description && (
            <Text size="sm" c="dimmed" mt={4} component="div">
              {description}
            </Text>
          )}
        </div>
        {actions && (
          <Group gap={8} className={classes.pageActions}>
            {actions}
          </Group>
        )}
      </Group>
      {children}
    </div>
  );
}

export interface Tab {
  /** The last segment of the tab's address; "" for the first tab. */
  id: string;
  label: string;
  content: ReactNode;
  hidden?: boolean;
}

/** Tabs that are links below base, followed by the content of the current one. search is appended to each link. */
export function PageTabs(props: { base: string; current: string | undefined; tabs: Tab[]; search?: string }) {
  const { base, current, search = "" } = props;
  const tabs = props.tabs.filter((tab) => !tab.hidden);
  const active = current ? tabs.find((tab) => tab.id === current) : tabs[0];
  const bar = useRef<HTMLElement>(null);
  const activeId = active?.id;
  useEffect(() => {
    if (activeId !== undefined)
      bar.current?.querySelector("[aria-current]")?.scrollIntoView({ block: "nearest", inline: "center" });
  }, [activeId]);
  return (
    <>
      <nav ref={bar} className={classes.tabs} aria-label={t("Sections")}>
        {tabs.map((tab) => (
          <Link
            key={tab.id}
            href={(tab.id ? `${base}/${tab.id}` : base) + search}
            className={classes.tab}
            aria-current={tab === active ? "page" : undefined}
          >
            {tab.label}
          </Link>
        ))}
      </nav>
      <Suspense key={activeId} fallback={<Loading />}>
        {active ? active.content : <NotFound title={t("Page not found")} />}
      </Suspense>
    </>
  );
}

interface PanelProps {
  title?: string;
  description?: ReactNode;
  actions?: ReactNode;
  /** No padding, for a table. */
  flush?: boolean;
  children: ReactNode;
}

export function Panel({ title, description, actions, flush, children }: PanelProps) {
  return (
    <section className={classes.panel} aria-label={title}>
      {(title || actions) && (
        <div className={classes.panelHead}>
          <div>
            {title && <h2 className={classes.panelTitle}>{title}</h2>}
            {description && (
              <Text size="xs" c="dimmed" component="div">
                {description}
              </Text>
            )}
          </div>
          {actions && <Group gap={8}>{actions}</Group>}
        </div>
      )}
      {flush ? children : <div className={classes.panelBody}>{children}</div>}
    </section>
  );
}

/** A headline figure. children, such as a Meter or a sentence, go below it. */
export function Stat(props: { label: string; value: ReactNode; tone?: Tone; children?: ReactNode }) {
  return (
    <div className={`${classes.panel} ${classes.stat}`} role="group" aria-label={props.label}>
      <div className={classes.label}>{props.label}</div>
      <div className={classes.statValue} data-tone={props.tone}>
        {props.value}
      </div>
      {props.children && (
        <Text size="xs" c="dimmed" component="div">
          {props.children}
        </Text>
      )}
    </div>
  );
}

/** Labels with values. Rows whose value is undefined, null, false or "" are left out. */
export function Properties({ rows }: { rows: [label: string, value: ReactNode][] }) {
  return (
    <dl className={classes.properties}>
      {rows
        .filter(([, value]) => value || value === 0)
        .map(([label, value]) => (
          <Fragment key={label}>
            <dt>{label}</dt>
            <dd>{value}</dd>
          </Fragment>
        ))}
    </dl>
  );
}

/** A headline figure that is a part of a total. */
export function Gauge(props: { label: string; value: string; fraction: number; total: string; plain?: boolean }) {
  return (
    <Stat label={props.label} value={props.value}>
      <Stack gap={6}>
        <Meter value={props.fraction} label={props.label} plain={props.plain} />
        {t("of {{total}}", { total: props.total })}
      </Stack>
    </Stat>
  );
}
