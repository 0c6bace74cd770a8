//go:build linux

package sys

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"time"
)

// OutputAnyStatus is [Output] for a program whose exit status reports findings, such as smartctl: any status is
// accepted if the program wrote to its standard output.
func OutputAnyStatus(ctx context.Context, argv ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.WaitDelay = 2 * time.Second // as in Output
	out, err := cmd.Output()
	switch {
	case ctx.Err() != nil:
		return nil, fmt.Errorf("%s: %w", argv[0], context.Cause(ctx))
	case errors.Is(err, exec.ErrNotFound):
		return nil, fmt.Errorf("%s: %w", argv[0], ErrNoProgram)
	case err != nil && len(out) == 0:
		return nil, fmt.Errorf("%s: %w", argv[0], err)
	}
	return out, nil
}
