package guest

import (
	"time"

	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// CheckNotFrozen refuses a user's request for an HA-managed guest on node while HA is disarmed in freeze mode, in which
// no guest may change its state.
func (h *Resources) CheckNotFrozen(node string, id model.VMID) error {
	s := h.Cache.Snapshot()
	mode, _ := storecache.Get[ha.Mode](s, model.HAModeKey)
	request, _ := storecache.Get[ha.NodeRequest](s, model.HARequestPrefix+node)
	now := time.Now().Unix()
	disarmMode, since, until, nodeFlag := mode.Value.At(now), mode.Value.Since, mode.Value.Until, ""
	// the cluster's mode takes precedence, as in the HA manager and in each node's HA worker
	if disarmMode == ha.Armed {
		disarmMode, since, until, nodeFlag = request.Value.DisarmAt(now), request.Value.Since, request.Value.Until,
			" --node "+node
	}
	if disarmMode != ha.DisarmFreeze || !h.IsManaged(id) {
		return nil
	}
	when := formatTime(" since ", since) + formatTime(" until ", until)
	return model.Errorf(model.ErrBusy,
		"cannot change the state of %s: HA is disarmed (freeze)%s; run `sauh ha arm%s` to rearm it, or `sauh "+
			"ha disarm --mode ignore%s` to start, stop and migrate guests manually",
		h.SID(id), when, nodeFlag, nodeFlag)
}

// formatTime formats a Unix time after prefix, or returns "" for 0.
func formatTime(prefix string, unix int64) string {
	if unix == 0 {
		return ""
	}
	return prefix + time.Unix(unix, 0).UTC().Format("2006-01-02 15:04:05 UTC")
}
