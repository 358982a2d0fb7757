package management

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
)

// An Alarm says that a node is low on a resource, such as "memory" or "disk space".
type Alarm struct {
	Node     string `json:"node"`
	Resource string `json:"resource"`
}

// Alarms lists the alarms of the cluster. It needs no statistics, and is current.
func (c *Client) Alarms(ctx context.Context) ([]Alarm, error) {
	err := c.do(ctx, http.MethodGet, "/api/health/checks/alarms", needsManagement, nil, nil)
	var answer struct {
		Alarms []Alarm `json:"alarms"`
	}
	if failed, ok := errors.AsType[*StatusError](err); ok && json.Unmarshal(failed.body, &answer) == nil && len(answer.Alarms) > 0 {
		return answer.Alarms, nil
	}
	return nil, err
}

// LacksDeadLetterWorkers reports whether a node's dead-letter workers and their supervisor have
// exited, which shows as a memory use of 0. The request is expensive, because the node inspects all
// its processes.
func (c *Client) LacksDeadLetterWorkers(ctx context.Context, node string) (bool, error) {
	type use struct {
		Memory any `json:"memory"` // an object, or a string if the node does not answer
	}
	answer, err := get[use](ctx, c, "/api/nodes/"+url.PathEscape(node)+"/memory", needsMonitoring)
	bytes, _ := answer.Memory.(map[string]any)
	return bytes["quorum_queue_dlx_procs"] == 0.0, err
}
