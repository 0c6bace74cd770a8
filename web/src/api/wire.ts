// Generated from the Go types by: go test ./internal/api/webui -run WireTypes -update

export interface ACMEAccount {
  account: ACMEContact;
  directory: string;
  location: string;
  tos?: string;
}

export interface ACMEAccountName {
  name: string;
}

export interface ACMEContact {
  contact: string[] | null;
  status: string;
}

export interface ACMEPlugin {
  plugin: string;
  type: string;
  api?: string;
  nodes?: string;
  disable?: number;
  "validation-delay"?: number;
  digest: string;
}

export interface Address {
  network: string;
  address: string;
  interface?: string;
  subnet?: string;
  mtu?: number;
  up: boolean;
  taken?: string;
}

export interface Capacity {
  total: number;
  used: number;
  avail: number;
}

export interface Ceph {
  health?: string;
  reasons?: string[];
  filling?: string[];
}

export interface Certificate {
  name: string;
  ends?: string;
  bad?: string;
  own?: boolean;
}

export interface Change {
  key: string;
  old?: string;
  new?: string;
}

export interface Clock {
  kept: boolean;
  by: string;
  says?: string;
}

export interface ClusterAddressStatus {
  address: string;
  name?: string;
  url?: string;
  holder?: string;
  fingerprint?: string;
  problems?: Record<string, string>;
}

export interface ClusterCertificate {
  account?: string;
  plugin?: string;
  alias?: string;
  names: string[] | null;
  issuer?: string;
  notafter?: number;
  renewal?: number;
}

export interface ClusterStatus {
  name: string;
  uuid: string;
  local: string;
  quorate: boolean;
  expected_votes: number;
  total_votes: number;
  quorum: number;
  leader: string;
  manager: string;
  config_version: number;
  nodes: NodeStatus[] | null;
  departing?: string[];
}

export interface ConfigSnapshot {
  name: string;
  path: string;
  cluster: string;
  time: number;
  size: number;
  error?: string;
}

export interface Containers {
  count: number;
  total: number;
  missing?: string;
  apparmor: boolean;
}

export interface Defect {
  code: string;
  text: string;
  guests: number[] | null;
}

export interface Disk {
  name: string;
  failed?: string;
  took_ns?: number;
  total?: number;
  available?: number;
}

export interface Entry {
  id: string;
  time: number;
  node: string;
  user?: string;
  from?: string;
  request?: string;
  task?: string;
  result?: string;
  vmid?: number;
  params?: Record<string, string>;
  subjects?: Subject[];
  omitted?: number;
}

export interface Examination {
  findings: Finding[] | null;
  nodes: Node[] | null;
}

export interface Failover {
  guest: number;
  from: string;
  to: string;
  at: number;
  job: string;
  volumes: string[] | null;
  sync: number;
  lost: number;
  synchronous?: boolean;
  left?: Record<string, string>;
  snapshot?: string;
  settled?: boolean;
  kept?: KeptDisk[];
}

export interface FileUse {
  guests: FileUser[] | null;
  hidden: number;
}

export interface FileUser {
  vmid: number;
  name?: string;
}

export interface Finding {
  code: string;
  severity: string;
  nodes?: string[];
  says: string;
  reason?: string;
  do: string;
}

export interface Guard {
  answers: boolean;
  grade?: string;
  weak?: string[];
  cannot_block?: string;
}

export interface GuardStatus {
  connected: boolean;
  epoch: number;
  lease_ms: number;
  frozen?: string[];
  watchdog: string;
  watchdog_timeout_s?: number;
}

export interface GuestNetwork {
  name: string;
  zone: string;
  type: string;
  tag?: number;
  subnet?: string;
  gateway?: string;
  routed: boolean;
  dhcp: boolean;
  nat: boolean;
  domain?: string;
  nodes: NetworkNode[] | null;
}

export interface GuestPlan {
  vmid: number;
  name?: string;
  action: string;
  reason?: string;
}

export interface GuestReference {
  type: string;
  id?: string;
  sole?: boolean;
}

export interface HAAlarm {
  sid: string;
  unix: number;
  text: string;
  seen_by?: string[];
}

export interface HABlocking {
  sid: string;
  cause: string;
}

export interface HACheck {
  guests: HAProtection[] | null;
  unchecked?: string[];
}

export interface HADecision {
  unix: number;
  by: string;
  state: string;
  node: string;
  target?: string;
  reason?: string;
}

export interface HAExplanation {
  sid: string;
  state: string;
  comment?: string;
  values?: Record<string, string>;
  digest?: string;
  node?: string;
  status?: string;
  reason?: string;
  target?: string;
  protection?: HAProtection;
  max_restart: number;
  max_relocate: number;
  failback: boolean;
  auto_rebalance: boolean;
  since?: number;
  hold?: string;
  failures?: number;
  tried?: string[];
  move_failures?: number;
  away?: string;
  protected: boolean;
  command?: string;
  rules?: string[];
  nodes: HAVerdict[] | null;
  log: HADecision[] | null;
}

export interface HAFailover {
  node: string;
  epoch: number;
  last_seen_ms?: number;
  fenced_ms?: number;
  method?: string;
  shutdown?: boolean;
  guests: HARecovery[] | null;
  down?: HAStranded[];
  failed?: boolean;
  truncated?: boolean;
}

export interface HAFenceDevice {
  type: string;
  id: string;
  values: Record<string, string> | null;
}

export interface HAFenceFile {
  text: string;
  digest: string;
  devices?: HAFenceDevice[];
}

export interface HAFenceMethod {
  method: string;
  node: string;
  grade: string;
  reason?: string;
  tried?: number;
  failed?: string;
  switched?: boolean;
  took_ms?: number;
}

export interface HALoad {
  measured: boolean;
  cpu: number;
  cpus: number;
  memory_mib: number;
  max_memory_mib: number;
}

export interface HAMove {
  sid: string;
  node: string;
  with?: string[];
  waits?: string;
  blocking?: HABlocking[];
}

export interface HANodeStatus {
  node: string;
  state: string;
  epoch: number;
  silence_ms: number;
  unseen?: boolean;
  must_join?: boolean;
  mode?: string;
  disarm?: string;
  until?: number;
  quarantine?: string;
  lost?: string;
  rack?: string;
  site?: string;
  load?: HALoad;
  fencing?: HAFenceMethod[];
}

export interface HAPlacement {
  sid: string;
  from: string;
  to?: string;
  reason: string;
  restart?: boolean;
  wanted?: boolean;
  replica?: boolean;
  loss_seconds?: number;
}

export interface HAPlan {
  lost: string[] | null;
  moves: HAPlacement[] | null;
  down: HAPlacement[] | null;
  quorate: boolean;
  frozen?: HAPlacement[];
  unmanaged?: HAPlacement[];
}

export interface HAProtection {
  sid: string;
  vmid: number;
  node: string;
  verdict: string;
  reason?: string;
  to?: string;
  replica?: boolean;
  loss_seconds?: number;
  without?: string[];
  left?: LeftBehind[];
}

export interface HARecovery {
  vmid: number;
  container?: boolean;
  to: string;
  recovered_ms: number;
  outcome?: string;
  outcome_ms?: number;
  reason?: string;
  replica?: boolean;
  lost_seconds?: number;
}

export interface HAResource {
  sid: string;
  state: string;
  comment?: string;
  values?: Record<string, string>;
  digest?: string;
  node?: string;
  status?: string;
  reason?: string;
  target?: string;
  protection?: HAProtection;
  max_restart: number;
  max_relocate: number;
  failback: boolean;
  auto_rebalance: boolean;
}

export interface HAStatus {
  alarms: HAAlarm[] | null;
  problems?: Issue[];
  local?: string;
  manager: string;
  quorate: boolean;
  voters?: Record<string, boolean>;
  disarm?: string;
  until?: number;
  nodes: HANodeStatus[] | null;
  services: HAResource[] | null;
  tolerance?: HATolerance;
  failovers?: HAFailover[];
}

export interface HAStranded {
  sid: string;
  reason?: string;
}

export interface HATolerance {
  nodes: number;
  exact: boolean;
  failed?: string[];
  lost?: HAPlacement[];
  quorum?: boolean;
  wanted?: number;
  warn?: boolean;
}

export interface HAVerdict {
  node: string;
  ok: boolean;
  chosen?: boolean;
  reason: string;
}

export interface Image {
  name: string;
  kind: string;
  title: string;
  source: string;
  user: string;
  "no-ssh"?: boolean;
  cpu?: string;
  cached: string[] | null;
}

export interface ImageSource {
  name: string;
  type: string;
  url?: string;
  keys?: string[];
  comment?: string;
  builtin: boolean;
  disabled: boolean;
  images: number;
  updated?: number;
  error?: string;
}

export interface Issue {
  code: string;
  text: string;
}

export interface JoinKey {
  key: string;
  fingerprint: string;
  addresses: string[] | null;
  expires: number;
}

export interface KSM {
  there: boolean;
}

export interface KSMStatus {
  active: boolean;
  saved: number;
  kept: number;
  passes: number;
}

export interface KeptDisk {
  volume: string;
  of: string;
  bytes: number;
}

export interface Launched {
  upid: string;
  vmid: number;
  type: string;
  node: string;
  storage: string;
  network?: string;
  pool?: string;
  user?: string;
  password?: string;
}

export interface LeftBehind {
  node: string;
  key: string;
  volume: string;
  value: string;
}

export interface LogLine {
  n: number;
  t: string;
}

export interface Machine {
  processor: string;
  mhz: string;
  sockets: number;
  cores: number;
  load: string[] | null;
  kernel: string;
  kernel_of: string;
  efi: boolean;
  root: Capacity;
  swap: Capacity;
}

export interface MigrationRound {
  round: number;
  phase: string;
  last_round?: number;
  remaining_bytes?: number;
  pages: number;
  bytes: number;
  dirty_bytes_per_sec: number;
  ms: number;
}

export interface Name {
  name: string;
  leads?: string[];
  known: string[] | null;
}

export interface NetworkAddress {
  ip: string;
  zone: string;
  vnet: string;
  subnet: string;
  mac?: string;
  vmid?: number;
  hostname?: string;
  gateway?: number;
  node?: string;
  reserved?: boolean;
}

export interface NetworkChange {
  kind: string;
  id: string;
  state: string;
  settings?: string[];
}

export interface NetworkChanges {
  changes: NetworkChange[] | null;
  problems?: string[];
  locked?: boolean;
}

export interface NetworkNode {
  node: string;
  status: string;
  message?: string;
}

export interface NetworkStatus {
  manager: string;
  read_only?: string;
  changes?: string;
  conflict?: string;
}

export interface NewReplication {
  id: string;
  target: string;
  upid?: string;
}

export interface Node {
  node: string;
  agent: boolean;
  member: boolean;
  starting?: boolean;
  lab?: boolean;
  former?: string;
  unseen?: Unchecked[];
  clock?: Clock;
  offsets?: Offset[];
  names?: Name[];
  names_silent?: string;
  addresses?: Address[];
  paths?: Path[];
  disks?: Disk[];
  storages?: Storage[];
  ceph?: Ceph;
  guests_cut_off?: string;
  firewall?: string;
  networks?: string[];
  qemu?: QEMU;
  guard?: Guard;
  ksm?: KSM;
  certificates?: Certificate[];
  store?: Issue;
  rivals?: string[];
  lvm_unfiltered?: boolean;
  containers?: Containers;
  disk_faults?: Defect[];
  qemu_defects?: Defect[];
  set_aside?: Volume[];
  settings?: Issue[];
  complaints?: Issue[];
}

export interface NodeInfo {
  node: string;
  uptime: number;
  cpu: number;
  io_wait?: number;
  cpus: number;
  memory_total: number;
  memory_used: number;
  merging: KSMStatus;
  version: string;
  qemu: string;
  lxc?: string;
  accel: string;
  accel_reason?: string;
  agent_pid: number;
  guard: GuardStatus;
  cluster_member: boolean;
  cpu_features: string[] | null;
  cpu_level: string;
  common_cpu?: string[];
  common_level?: string;
  machine: Machine;
  store?: StoreStatus;
  standalone?: StandaloneInfo;
}

export interface NodePlan {
  node: string;
  packages: string[] | null;
  reboot?: string;
  stale_guests?: boolean;
  guests: GuestPlan[] | null;
  obstacle?: string;
}

export interface NodeReference {
  what: string;
  command: string;
}

export interface NodeRemoval {
  node: string;
  guests: OrphanedGuest[] | null;
  references: NodeReference[] | null;
}

export interface NodeStatus {
  name: string;
  nodeid: number;
  mgmt: string;
  cluster: string;
  aliases?: string;
  votes: number;
  member_id?: string;
  joined: number;
  rack?: string;
  site?: string;
  leaving?: boolean;
  joining?: boolean;
  lost?: boolean;
  suspended?: boolean;
  witness?: boolean;
  memory_mib?: number;
  cpus?: number;
  version?: string;
  qemu?: string;
  accel?: string;
  cpu_features?: string;
  uuid?: string;
  certificate?: string;
  public_key?: string;
  web_url?: string;
  level?: number;
  online: boolean;
  online_since?: number;
  epoch: number;
  fenced?: boolean;
}

export interface NodeUpdate {
  node: string;
  step: string;
  waiting?: string;
  upid?: string;
  job?: string;
  boot_id?: string;
  packages?: number;
  rebooted?: boolean;
  drained?: boolean;
  maintenance?: boolean;
  guests?: number[];
  staying?: number[];
}

export interface NotificationStatus {
  sender?: string;
  targets: NotificationTarget[] | null;
  problems?: string[];
}

export interface NotificationTarget {
  name: string;
  type: string;
  comment?: string;
  state: string;
  queued: number;
  last_success?: number;
  failures?: number;
  failing_since?: number;
  error?: string;
  next_attempt?: number;
  dropped?: number;
}

export interface Offset {
  node: string;
  ahead_ns: number;
  within_ns: number;
}

export interface OrphanedGuest {
  vmid: number;
  name?: string;
  node: string;
  at?: number;
  stopped: boolean;
  local_disks: string[] | null;
  shared_disks: string[] | null;
  replicas: string[] | null;
}

export interface Path {
  to: string;
  network: string;
  lost?: boolean;
  round_trip_ns?: number;
  mtu?: number;
  passes?: number;
}

export interface PortForward {
  protocol: string;
  port: number;
  vmid: number;
  "guest-port": number;
  network: string;
  source?: string;
  address: string;
}

export interface Progress {
  phase: string;
  round: number;
  transferred_bytes: number;
  remaining_bytes: number;
  total_bytes: number;
  dirty_bytes_per_sec: number;
  bytes_per_sec: number;
  seconds_left?: number;
  expected_downtime_ms: number;
  downtime_ms?: number;
  total_ms?: number;
}

export interface QEMU {
  version?: string;
  accel?: string;
  reason?: string;
  undecided?: boolean;
  vhost?: Vhost;
}

export interface Realm {
  comment?: string;
  default?: number;
  realm: string;
  type: string;
}

export interface RealmSyncJob {
  id: string;
  realm: string;
  schedule: string;
  enabled: number;
  comment?: string;
  scope?: string;
  "remove-vanished"?: string;
  "enable-new"?: number;
  "last-run"?: number;
  "next-run"?: number;
  error?: string;
}

export interface Reattachment {
  node: string;
  key: string;
  volume: string;
  as?: string;
  note?: string;
  blocked?: string;
}

export interface RecoveryGuest {
  vmid: number;
  name?: string;
  node: string;
  outcome: string;
}

export interface RecoveryPlan {
  cluster: string;
  node: string;
  backup_time?: number;
  lost: string[] | null;
  survivors: string[] | null;
  reachable: string[] | null;
  guests: RecoveryGuest[] | null;
  warnings: string[] | null;
  refusal?: string;
}

export interface Replication {
  id: string;
  guest: number;
  jobnum: number;
  source: string;
  target: string;
  values: Record<string, string> | null;
  rests?: string;
  needless?: boolean;
  next_sync?: number;
  running?: boolean;
  state: ReplicationState;
}

export interface ReplicationState {
  source: string;
  target: string;
  try: number;
  sync?: number;
  seconds?: number;
  bytes?: number;
  boot_id?: string;
  clock?: number;
  volumes?: string[];
  keys?: string[];
  migrating?: boolean;
  failures?: number;
  error?: string;
  synchronous?: SyncState;
}

export interface Session {
  username: string;
  CSRFPreventionToken: string;
  cluster: string;
  node: string;
  version: string;
  quorate: boolean;
  nodes: SessionNode[] | null;
}

export interface SessionNode {
  name: string;
  url: string;
}

export interface StandaloneInfo {
  url: string;
  fingerprint: string;
  former?: string;
  unavailable?: boolean;
}

export interface Storage {
  name: string;
  failed?: string;
  total?: number;
  available?: number;
  needs_block?: boolean;
  took_ns?: number;
}

export interface StorageInfo {
  storage: string;
  type: string;
  path?: string;
  content: string;
  shared: boolean;
  late_writes: boolean;
  active: boolean;
  reason?: string;
  witness?: boolean;
  total: number;
  used: number;
  avail: number;
  keys?: Record<string, string>;
  digest?: string;
}

export interface StoreStatus {
  state: string;
  problem?: string;
  size: number;
  in_use: number;
  quota: number;
}

export interface Subject {
  file: string;
  section?: string;
  vmid?: number;
  action: string;
  changes?: Change[];
}

export interface SyncState {
  status: string;
  since?: number;
  clean?: boolean;
  partial?: boolean;
  paused?: boolean;
  copies?: Record<string, string>;
  former?: boolean;
  snapshots?: Record<string, number>;
}

export interface Task {
  upid: string;
  node: string;
  type: string;
  id: string;
  user: string;
  starttime: number;
  endtime?: number;
  exitstatus?: string;
  former?: boolean;
  subject?: string;
  progress?: Progress;
  rounds?: MigrationRound[];
}

export interface TaskList {
  tasks: Task[] | null;
  silent?: string[];
}

export interface Unchecked {
  what: string;
  why: string;
}

export interface Update {
  reboot_only?: boolean;
  shutdown?: boolean;
  attempt?: string;
  user?: string;
  started?: number;
  state: string;
  error?: string;
  nodes: NodeUpdate[] | null;
  canceling?: boolean;
  noout?: boolean;
}

export interface UpdatePlan {
  nodes: NodePlan[] | null;
  blockers: string[] | null;
}

export interface Vhost {
  regions: number;
  wanted: number;
}

export interface Volume {
  volid: string;
  size: number;
  used: number;
}

export type StorageType = "dir" | "nfs" | "zfspool" | "lvm" | "lvmthin" | "rbd" | "kopia";
export const fileStorageTypes = ["dir", "nfs"];
export const scheduledReplicationTypes = ["zfspool", "dir"];
export const synchronousReplicationTypes = ["zfspool", "dir", "lvm", "lvmthin"];
