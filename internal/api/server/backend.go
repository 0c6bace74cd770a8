package server

import (
	"context"

	"sauh.dev/sauh/internal/api"
)

// Backend is the agent as the server sees it. It has one field per role, so that a test fakes only what it needs.
type Backend struct {
	// ReadOnly returns the reason why this node refuses changes, or nil. If the field is nil, changes are always
	// allowed.
	ReadOnly func() error
	// NotMember returns the error for a node without a cluster, on which all roles except Cluster, Recovery, Tasks and
	// Doctor are nil. The field is nil on a member.
	NotMember func() error
	// AwaitWrites waits until this node's reads reflect its writes, because clients read back their changes
	// immediately. It is nil if they always do.
	AwaitWrites   func(ctx context.Context)
	Cluster       api.Cluster
	Recovery      api.Recovery
	Guests        api.Guests
	Monitor       api.Monitor
	SPICE         api.SPICE
	Power         api.Power
	Locks         api.GuestLocks
	Agent         api.GuestAgent
	CloudInit     api.CloudInit
	Edits         api.GuestEdits
	Import        api.GuestImport
	BackupRuns    api.BackupRuns
	Restores      api.Restores
	References    api.GuestReferences
	Tasks         api.Tasks
	Doctor        api.Doctor
	Storages      api.Storages
	Files         api.StorageFiles
	BackupCatalog api.BackupCatalog
	BackupFiles   api.BackupFiles
	// Appliances are OVA and OVF files on storages.
	Appliances api.Appliances
	// Launcher creates guests from images.
	Launcher api.Launcher
	// Images and ImageSources are the image catalog.
	Images       api.Images
	ImageSources api.ImageSources
	Snapshots    api.GuestSnapshots
	Disks        api.GuestDisks
	HA           api.HA
	Alarms       api.HAAlarms
	Rules        api.HARules
	Services     api.HAServices
	Nodes        api.HANodes
	Drainer      api.Drainer
	Fencing      api.HAFencing
	Options      api.DatacenterOptions
	Peers        api.Peers
	// Replications are the jobs that replicate guests' disks to other nodes.
	Replications api.Replications
	Ceph         api.Ceph
	CephNode     api.CephNode
	Failovers    api.Failovers
	Removal      api.Removal
	Certificates api.NodeCertificates
	// Access is nil on a node without a cluster, which then serves only root, over its socket.
	Access         api.Access
	Quotas         api.Quotas
	OpenID         api.OpenID
	Directory      api.Directory
	RealmSync      api.RealmSync
	Measurements   api.Measurements
	Events         api.Events
	HostSettings   api.HostSettings
	NodeConfig     api.NodeConfig
	Firewalls      api.Firewalls
	FirewallLog    api.FirewallLog
	System         api.NodeSystem
	NodeDisks      api.NodeDisks
	Network        api.NodeNetwork
	SDN            api.SDN
	Networks       api.GuestNetworks
	Leases         api.NetworkLeases
	Forwards       api.PortForwards
	NodeAddresses  api.NodeAddresses
	Preflight      api.MigrationChecks
	Hardware       api.Hardware
	Features       api.GuestFeatures
	Reattach       api.GuestReattach
	Addresses      api.AddressBook
	TaskRunner     api.TaskRunner
	ClusterAddress api.ClusterAddress
	ACME           api.ACME
	Updates        api.ClusterUpdates
	// ReplicationSetups creates a job together with a disk move or an HA resource.
	ReplicationSetups api.ReplicationSetups
	// Containers runs commands and copies files in containers.
	Containers api.Containers
	// ContainerVolumes mounts, trims, checks and measures their file systems.
	ContainerVolumes api.ContainerVolumes
	// BackupJobs also has the defaults of backup runs.
	BackupJobs api.BackupJobs
	// Notifications also reports failing targets to doctor.
	Notifications api.Notifications
	// Login opens a terminal on this node: as user without a password or, if user is "", at a login prompt.
	Login func(user string) (api.Terminal, error)
}
