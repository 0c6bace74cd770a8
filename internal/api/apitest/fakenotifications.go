package apitest

import (
	"context"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/notify"
)

// Notifications are the fake's notification files and the record of its deliveries.
type Notifications struct {
	Config, Secrets []byte
	State           notify.State
}

type notificationsRole struct{ f *Fake }

func (r notificationsRole) NotificationConfig() (*notify.Config, error) {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	return notify.Parse(r.f.Notifications.Config, r.f.Notifications.Secrets)
}

func (r notificationsRole) EditNotifications(_ context.Context, digest string, change func(*notify.Config) error) error {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	n := &r.f.Notifications
	config, secrets, err := notify.Change(n.Config, n.Secrets, digest, change)
	if err == nil {
		n.Config, n.Secrets = config, secrets
	}
	return err
}

func (r notificationsRole) TestTarget(_ context.Context, name string) error {
	c, err := r.NotificationConfig()
	if err != nil {
		return err
	}
	if _, err := c.Target(name); err != nil {
		return err
	}
	return r.f.call("Notifications.TestTarget", "%s", name)
}

func (r notificationsRole) NotificationStatus() api.NotificationStatus {
	c, err := r.NotificationConfig()
	if err != nil {
		return api.NotificationStatus{Problems: []string{err.Error()}}
	}
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	return api.NotificationStatusOf(c, &r.f.Notifications.State)
}
