package agent

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// fetchedKeyLifetime is short because the key is used at once, and stays valid if the join is refused.
const fetchedKeyLifetime = 2 * time.Minute

// JoinWithPassword implements api.Cluster. Problems of this node are reported at once, before it contacts the member.
func (a *Agent) JoinWithPassword(ctx context.Context, r api.PasswordJoin) (upid string, err error) {
	if err := a.refuseIfMember(); err != nil {
		return "", err
	}
	if _, err := a.selfNode(ctx, "", r.Mgmt, r.Cluster); err != nil {
		return "", err
	}
	return a.Tasks.RunTask(ctx, "clusterjoin", func(ctx context.Context, logf func(string, ...any)) error {
		logf("requesting a join key from %s as %s", r.Host, access.Root)
		key, err := client.FetchJoinKey(ctx, r, fetchedKeyLifetime)
		if err != nil {
			return err
		}
		logf("joining the cluster")
		return a.join(ctx, key.Key, model.Node{Mgmt: r.Mgmt, Cluster: r.Cluster})
	})
}
