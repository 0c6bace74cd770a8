package ceph

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
)

// safetyTimeout bounds a safety check. Ceph's manager answers the checks for OSDs, and without a manager the command
// would wait forever.
const safetyTimeout = 10 * time.Second

// CheckSafety asks Ceph whether daemons of a kind ("osd", "mon" or "mds") can be stopped or destroyed together; action
// is "stop" or "destroy". It returns the reason why that is unsafe, or "" if data stays available and no replica is
// lost. An error means that Ceph could not be queried, and the caller must not proceed.
func CheckSafety(ctx context.Context, ask func(context.Context, ...string) ([]byte, error), action, kind string,
	ids ...string,
) (string, error) {
	check := "ok-to-stop"
	switch {
	case action == "destroy" && kind == "osd":
		check = "safe-to-destroy"
	case action == "destroy" && kind == "mon":
		check = "ok-to-rm"
	}
	ctx, cancel := context.WithTimeout(ctx, safetyTimeout)
	defer cancel()
	// With JSON output, safe-to-destroy exits with 0 even if the OSD holds the only replica.
	_, err := ask(ctx, slices.Concat([]string{kind, check}, ids, []string{"--format", "plain"})...)
	if refusal, ok := errors.AsType[*Refusal](err); ok {
		return refusal.Reason, nil
	}
	if errors.Is(err, ErrUnresponsive) && kind == "osd" {
		return "", fmt.Errorf("%w, and that a manager is running", err)
	}
	return "", err
}
