package state

import (
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// Keys of the cluster CA. It is stored among the configuration files, as in Proxmox VE.
const (
	CACertKey = model.ConfigPrefix + "priv/sauh-ca.pem"
	CAKeyKey  = model.ConfigPrefix + "priv/sauh-ca.key"
)

// NodesPrefix + a node's name + "/" is the directory with that node's guest configurations.
const NodesPrefix = model.ConfigPrefix + "nodes/"

const HAResourcesKey = model.ConfigPrefix + "ha/resources.cfg"

const StorageCfgKey = model.ConfigPrefix + "storage.cfg"

const FenceCfgKey = model.ConfigPrefix + "ha/fence.cfg"

const ReplicationCfgKey = model.ConfigPrefix + "replication.cfg"

// UserCfgKey holds the users, groups, pools and permissions.
const UserCfgKey = model.ConfigPrefix + access.UsersFile

// The firewall's files.
const (
	FirewallPrefix     = model.ConfigPrefix + "firewall/"
	ClusterFirewallKey = FirewallPrefix + "cluster.fw"
)

// NodeFirewallKey is the key of a node's firewall file.
func NodeFirewallKey(node string) string { return model.ConfigPrefix + "nodes/" + node + "/host.fw" }

// GuestFirewallKey is the key of a guest's firewall file.
func GuestFirewallKey(id model.VMID) string { return FirewallPrefix + id.String() + ".fw" }
