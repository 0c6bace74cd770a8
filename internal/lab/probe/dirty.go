package probe

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"sauh.dev/sauh/internal/lab/guest"
)

// Dirty has the guest at target write to size MiB of its memory, over and over, rate MiB a second in all; rate 0 ends that.
// With random, the memory holds incompressible data. It returns when the guest has agreed.
func Dirty(ctx context.Context, target string, rate, size int, random bool) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	body, err := get(ctx, address(target, guest.HTTPPort), fmt.Sprintf("/dirty?mib_per_s=%d&mib=%d&random=%t", rate, size, random))
	if err != nil {
		return fmt.Errorf("set the memory dirty rate of %s: %w", target, err)
	}
	return body.Close()
}

// diskLimit: 128 MiB and 400 small requests take seconds, or a minute on a storage that is very busy.
const diskLimit = 2 * time.Minute

// Disk has the guest at target measure its disk, which overwrites the end of its ledger.
func Disk(ctx context.Context, target string) (s guest.DiskSpeed, err error) {
	ctx, cancel := context.WithTimeout(ctx, diskLimit)
	defer cancel()
	body, err := get(ctx, address(target, guest.HTTPPort), "/disk")
	if err != nil {
		return s, fmt.Errorf("run the disk benchmark in %s: %w", target, err)
	}
	defer body.Close()
	if err := json.NewDecoder(body).Decode(&s); err != nil {
		return s, fmt.Errorf("run the disk benchmark in %s: %w", target, err)
	}
	return s, nil
}
