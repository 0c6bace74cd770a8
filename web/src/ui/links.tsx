import type { ReactNode } from "react";
import { Link, useSearchParams } from "wouter";

import { guestLabel, path, useGuest } from "@/api";

import classes from "./ui.module.css";

/** The addresses of the pages that several features link to. */
export const href = {
  guest: (vmid: number | string, tab = "") => path`/guests/${vmid}` + (tab && `/${tab}`),
  node: (node: string, tab = "") => path`/nodes/${node}` + (tab && `/${tab}`),
  storage: (storage: string, node?: string, tab = "") =>
    path`/storage/${storage}` + (tab && `/${tab}`) + (node ? path`?node=${node}` : ""),
  task: (upid: string) => path`/tasks/${upid}`,
};

export function TextLink({ to, children }: { to: string; children: ReactNode }) {
  return (
    <Link href={to} className={classes.link}>
      {children}
    </Link>
  );
}

/** Links to a guest by name. If the guest no longer exists or is hidden from the user, it shows only the ID. */
export function GuestLink({ vmid, tab }: { vmid: number; tab?: string }) {
  const guest = useGuest(vmid);
  return guest ? <TextLink to={href.guest(vmid, tab)}>{guestLabel(guest)}</TextLink> : <span>{vmid}</span>;
}

export function NodeLink({ node, tab }: { node: string; tab?: string }) {
  return <TextLink to={href.node(node, tab)}>{node}</TextLink>;
}

/** Like useState, but the value is a query parameter, so that the view can be reloaded and shared. */
export function useUrlState(name: string, initial = ""): [string, (value: string) => void] {
  const [params, setParams] = useSearchParams();
  const set = (value: string) => {
    const next = new URLSearchParams(location.search);
    if (value === initial) next.delete(name);
    else next.set(name, value);
    setParams(next, { replace: true });
  };
  return [params.get(name) ?? initial, set];
}
