package probe

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"sauh.dev/sauh/internal/lab/guest"
)

// Dirty makes the test guest at target dirty an area of size MiB repeatedly, at rate MiB/s; rate 0 stops it. With
// random, the memory holds incompressible data. It returns when the guest has accepted the request.
func Dirty(ctx context.Context, target string, rate, size int, random bool) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	body, err := get(ctx, address(target, guest.HTTPPort),
		fmt.Sprintf("/dirty?mib_per_s=%d&mib=%d&random=%t", rate, size, random))
	if err != nil {
		return fmt.Errorf("set the memory dirty rate of %s: %w", target, err)
	}
	return body.Close()
}

// diskTimeout bounds the benchmark: 128 MiB and 400 small requests take seconds, or a minute on a very busy storage.
const diskTimeout = 2 * time.Minute

// Disk runs the disk benchmark in the guest at target. It overwrites the end of the partition that holds the guest's
// write verification records (see [Ledger]).
func Disk(ctx context.Context, target string) (s guest.DiskSpeed, err error) {
	ctx, cancel := context.WithTimeout(ctx, diskTimeout)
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
