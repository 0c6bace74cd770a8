package server

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server/audit"
	"sauh.dev/sauh/internal/api/server/task"
)

// Backend is the agent (the per-node daemon) as the server sees it. It has one field per role, an interface for one
// area of its work, so that a test fakes only what it needs. The roles that only a cluster member has are grouped by
// domain.
type Backend struct {
	Cluster  api.Cluster
	Recovery api.Recovery
	Tasks    api.Tasks
	Doctor   api.Doctor

	// NotMember returns the error for a node without a cluster, on which all roles in the groups below are nil. The
	// field is nil on a member.
	NotMember func() error
	// ReadOnly returns the reason why this node refuses changes, or nil. If the field is nil, changes are always
	// allowed.
	ReadOnly func() error
	// AwaitWrites waits until this node's reads reflect its writes, because clients read back their changes
	// immediately. It is nil if they always do.
	AwaitWrites func(ctx context.Context)

	AccessRoles
	NodeRoles
	NetworkRoles
	RuntimeRoles
	GuestRoles
	StorageRoles
	BackupRoles
	HARoles
	ClusterRoles
}

// AccessRoles authenticate users and manage their permissions and quotas.
type AccessRoles struct {
	Access    api.Access // if nil, the server serves only root, over its socket
	Directory api.Directory
	RealmSync api.RealmSync
	Quotas    api.Quotas
	OpenID    api.OpenID
}

// NodeRoles inspect and configure this machine.
type NodeRoles struct {
	HostSettings  api.HostSettings
	NodeConfig    api.NodeConfig
	System        api.NodeSystem
	NodeDisks     api.NodeDisks
	Network       api.NodeNetwork
	NodeAddresses api.NodeAddresses
	Hardware      api.Hardware
	Certificates  api.NodeCertificates
	// Login opens a terminal on this node: as user without a password or, if user is "", at a login prompt.
	Login func(user string) (api.Terminal, error)
}

// NetworkRoles manage guest networks and firewalls.
type NetworkRoles struct {
	SDN         api.SDN
	Networks    api.GuestNetworks
	Leases      api.NetworkLeases
	Forwards    api.PortForwards
	Firewalls   api.Firewalls
	FirewallLog api.FirewallLog
}

// RuntimeRoles give access to the devices and operating systems of VMs and containers.
type RuntimeRoles struct {
	Addresses        api.AddressBook
	Monitor          api.Monitor
	SPICE            api.SPICE
	CloudInit        api.CloudInit
	Agent            api.GuestAgent
	Containers       api.Containers       // runs commands and copies files in containers
	ContainerVolumes api.ContainerVolumes // mounts, trims, checks and measures their file systems
}

// GuestRoles create, change, start, stop and migrate guests of any kind.
type GuestRoles struct {
	Guests     api.Guests
	Power      api.Power
	Locks      api.GuestLocks
	Preflight  api.MigrationChecks
	Import     api.GuestImport
	References api.GuestReferences
	Edits      api.GuestEdits
	Snapshots  api.GuestSnapshots
	Disks      api.GuestDisks
	Features   api.GuestFeatures
	Reattach   api.GuestReattach
	TaskRunner api.TaskRunner // runs bulk actions
	Launcher   api.Launcher   // creates guests from images
}

// StorageRoles manage storages, their content, replication and Ceph.
type StorageRoles struct {
	Storages          api.Storages
	Files             api.StorageFiles
	Appliances        api.Appliances // OVA and OVF files on storages
	Images            api.Images     // the image catalog
	ImageSources      api.ImageSources
	Replications      api.Replications      // the jobs that replicate guests' disks to other nodes
	ReplicationSetups api.ReplicationSetups // creates a job together with a disk move or an HA resource
	Ceph              api.Ceph
	CephNode          api.CephNode
}

// BackupRoles back up and restore guests.
type BackupRoles struct {
	BackupRuns    api.BackupRuns
	BackupJobs    api.BackupJobs // also has the defaults of backup runs
	BackupCatalog api.BackupCatalog
	BackupFiles   api.BackupFiles
	Restores      api.Restores
}

// HARoles configure and control high availability.
type HARoles struct {
	HA        api.HA
	Services  api.HAServices
	Rules     api.HARules
	Fencing   api.HAFencing
	Alarms    api.HAAlarms
	Nodes     api.HANodes
	Drainer   api.Drainer
	Failovers api.Failovers
}

// ClusterRoles monitor and administer the cluster.
type ClusterRoles struct {
	Options        api.DatacenterOptions
	Peers          api.Peers
	Events         api.Events
	Audit          audit.Trail
	TaskCopies     task.Copies
	Measurements   api.Measurements
	Notifications  api.Notifications // also reports failing targets to `sauh doctor`
	ClusterAddress api.ClusterAddress
	ACME           api.ACME
	Updates        api.ClusterUpdates
	Removal        api.Removal
}
