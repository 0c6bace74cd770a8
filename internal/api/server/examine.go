package server

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/server/cluster"
	"sauh.dev/sauh/internal/api/server/ha"
)

// Examine runs the health checks of GET /sauh/doctor on the whole cluster, for callers inside this node's daemon.
func Examine(ctx context.Context, b Backend) (api.Examination, error) {
	return newDoctor(b).Examine(ctx, "")
}

func newDoctor(b Backend) *cluster.Doctor {
	members := rest.NewMembers(b.Peers)
	haStatus := ha.NewStatus(b.Alarms, b.HA, b.Cluster, members)
	return cluster.NewDoctor(b.Doctor, b.Cluster, b.Replications, b.Notifications, b.Removal, b.Addresses, b.NotMember,
		members, haStatus.Current)
}
