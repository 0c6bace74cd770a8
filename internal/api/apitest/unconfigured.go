package apitest

import (
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/sdn"
)

// unconfigured answers what the handlers of other roles ask about features that the fake lacks: nothing is set up. Its
// other methods panic. Test these features on the node of package agenttest/demotest.
type unconfigured struct {
	api.SDN
	api.GuestNetworks
	api.NodeNetwork
	api.Notifications
	api.BackupCatalog
}

func (unconfigured) SDNState() (sdn.State, error)               { return sdn.State{}, nil }
func (unconfigured) Applied() sdn.Applied                       { return sdn.Applied{} }
func (unconfigured) Networks() []api.GuestNetwork               { return nil }
func (unconfigured) NetworkConfig() (api.NetworkConfig, error)  { return api.NetworkConfig{}, nil }
func (unconfigured) NotificationStatus() api.NotificationStatus { return api.NotificationStatus{} }
func (unconfigured) Allows(string) (allowed, only bool)         { return false, false }
