import { expect, test } from "vitest";

import { taskGuest, taskTitle } from "./names";

test.each([
  ["qmstart", "Start: VM 100"],
  ["vzstart", "Start: CT 100"],
  ["vzmigrate", "Migration: CT 100"],
  ["vzcreate", "Create container 100"],
  ["vzdump", "Backup: Guest 100"],
  ["vzrestore", "Restore: CT 100"],
  ["move_volume", "Move disk: Guest 100"],
])("%s is a task of a guest", (type, title) => {
  expect(taskTitle({ type, id: "100" })).toBe(title);
  expect(taskGuest({ type, id: "100" })).toBe(100);
});
