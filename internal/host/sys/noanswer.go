package sys

import (
	"context"
	"fmt"
	"time"
)

// NoAnswerError says that a program was ended because its deadline passed. It is a context.DeadlineExceeded.
type NoAnswerError struct {
	Program string
	Waited  time.Duration
}

func (e *NoAnswerError) Error() string {
	seconds := "1 second"
	if n := e.Waited.Round(time.Second) / time.Second; n > 1 {
		seconds = fmt.Sprintf("%d seconds", n)
	}
	return fmt.Sprintf("the `%s` command gave no answer within %s", e.Program, seconds)
}

func (e *NoAnswerError) Unwrap() error { return context.DeadlineExceeded }
