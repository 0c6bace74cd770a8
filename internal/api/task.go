package api

import (
	"context"

	"sauh.dev/sauh/internal/core/model"
)

// LogLine is one line of a task's log.
type LogLine struct {
	N int    `json:"n"`
	T string `json:"t"`
}

// Tasks shows and cancels tasks of this node.
type Tasks interface {
	ListTasks(ctx context.Context) ([]model.Task, error)
	Task(ctx context.Context, upid string) (model.Task, error)
	TaskLog(ctx context.Context, upid string, start, limit int) ([]LogLine, int, error)
	CancelTask(ctx context.Context, upid string) error
}

// TaskList has the tasks of all responsive nodes, newest first.
type TaskList struct {
	Tasks        []model.Task `json:"tasks"`
	Unresponsive []string     `json:"silent,omitempty"`
}
