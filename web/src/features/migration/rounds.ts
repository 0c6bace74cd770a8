import type { Task } from "@/api";

export type Round = NonNullable<Task["rounds"]>[number];

export interface Point {
  /** 0 is the start of the copy. */
  round: number;
  remaining: number;
  throughput: number | null;
  dirtyRate: number | null;
}

function lastRound(round: Round): number {
  return round.last_round ?? round.round;
}

export function throughput(round: Round): number | undefined {
  return round.ms > 0 ? (round.bytes * 1000) / round.ms : undefined;
}

/** One point for the start, one for the end of each round, and a moving one for the round in progress. */
export function chartPoints({ progress, rounds = [] }: Pick<Task, "progress" | "rounds">): Point[] {
  const points: Point[] = rounds.map((round) => ({
    round: lastRound(round),
    remaining: round.remaining_bytes ?? 0,
    throughput: throughput(round) ?? null,
    dirtyRate: round.dirty_bytes_per_sec,
  }));
  if (!progress?.round) return points;
  if (progress.round > (points.at(-1)?.round ?? 0))
    points.push({
      round: progress.round,
      remaining: progress.remaining_bytes,
      throughput: progress.bytes_per_sec,
      // QEMU measures the dirty rate when a round ends.
      dirtyRate: progress.round > 1 ? progress.dirty_bytes_per_sec : null,
    });
  // The rates of the first round apply from its start.
  const { throughput: rate = null, dirtyRate = null } = points[0] ?? {};
  return [{ round: 0, remaining: progress.total_bytes, throughput: rate, dirtyRate }, ...points];
}

export type Step = "prepare" | "disks" | "memory" | "switchover";

export function currentStep({ progress, rounds }: Pick<Task, "progress" | "rounds">): Step {
  switch (progress?.phase) {
    case "copy":
    case "replicate":
    case "disks":
      return "disks";
    case "setup":
    case "precopy":
      return "memory";
    case "switchover":
    case "ownership":
    case "postcopy":
    case "cleanup":
    case "delete":
      return "switchover";
    default:
      return rounds?.length ? "memory" : "prepare";
  }
}
