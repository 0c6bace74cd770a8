package sys

import (
	"context"
	"fmt"
	"time"
)

// TimeoutError means that a program was killed at its deadline. It wraps context.DeadlineExceeded.
type TimeoutError struct {
	Program string
	Waited  time.Duration
}

func (e *TimeoutError) Error() string {
	seconds := "1 second"
	if n := e.Waited.Round(time.Second) / time.Second; n > 1 {
		seconds = fmt.Sprintf("%d seconds", n)
	}
	return fmt.Sprintf("the `%s` command gave no answer within %s", e.Program, seconds)
}

func (e *TimeoutError) Unwrap() error { return context.DeadlineExceeded }
