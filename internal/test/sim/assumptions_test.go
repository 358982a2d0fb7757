package sim_test

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// assumptions lists the behaviours of RabbitMQ that the fake broker imitates, each with a test on a
// real broker. Add a line when you teach the fake something new.
//
// Where RabbitMQ promises nothing, the fake does the worst: it drops unconfirmed messages with their
// channel, and the transient messages of classic queues at a restart.
//
// The fake has no elections, priorities or heartbeats, and its streams can't be read.
// It does not compare the arguments of a declaration, or route by BCC. Its x-death has only the
// latest entry. It deletes no message at a delivery limit, where the checker reports a loss
// instead. Unlike a quorum queue, it never delivers after a cancel. It has none of RabbitMQ's bugs,
// but reports a binding that could break an auto-delete exchange.
var assumptions = []struct{ behaviour, test string }{
	{"declaring an object or a binding again changes nothing", "TestDeclareIsRepeatable"},
	{"removing a binding that does not exist changes nothing", "TestOnlyShortLivedQueuesUseTheSharedEntry"},
	{"no exchange is created whose alternate exchange is a number", "TestMissingExchangeHoldsUpNothingElse"},
	{"a missing object closes the channel with NOT_FOUND", "TestBrokerRefusesMissingObjectsAndExchangesInUse"},
	{"a forbidden binding closes the channel with ACCESS_REFUSED", "TestDeclareWithoutPermissionToBind"},
	{"a login whose permissions have ended stays open, and is refused", "TestPublisherLogsInAgainWhenItsPermissionsEnd"},
	{"an alarm blocks a connection after a publish, and says so", "TestFaultMemoryAlarm"},
	{"so does a publish in a transaction, whose rollback then waits", "TestFaultLongAlarmLeavesNoHeldMessageOnItsWay"},
	{"a ban on classic queues closes the connection that declares one", "TestFaultLongBanOnClassicQueuesDisturbsNoPublisher"},
	{"deleting an exchange if unused fails only if it has a binding", "TestBrokerRefusesMissingObjectsAndExchangesInUse"},
	{"the refusal of x-stream-offset names the queue's type", "TestBrokerNamesTheQueueTypeWhenItRefusesAnOffset"},
	{"a node without its peers answers reads, but no writes", "TestFaultLongNodeLosesItsPeers"},
	{"writes can hang on all nodes, while reads and queues work", "TestFaultLongNodeFreezesWithMnesia"},
	{"a classic queue's dead node blocks only channels that ask the queue", "TestFaultLongNodeOfAClassicQueueIsKilled"},

	{"topic exchanges route by pattern, also to other exchanges", "TestConformance"},
	{"a queue dead-letters a message with its key after x-message-ttl", "TestConformance"},
	{"a held message waits for its time, then in line for its expiry", "TestHeldMessageThatExpiresLateDelaysThoseBehindIt"},
	{"x-death says when a message left a queue", "TestLateMessageIsLogged"},
	{"a message that matches no binding goes to the alternate exchange", "TestReplayParked"},
	{"the messages of one channel are stored in their order", "TestBatchKeepsItsOrder"},
	{"an unroutable mandatory message is returned before its confirm", "TestPublishReturned"},
	{"of two messages in flight, either can be the one without a route", "TestMessagesWithOneIDSurviveARouteThatComesAndGoes"},
	{"the default exchange returns a message for a deleted queue", "TestFailedQueueIsDeclaredAgain"},
	{"a full queue nacks a message, and does not store it", "TestPublishNacked"},
	{"a queue that does not answer holds up no confirm of another queue", "TestDeadNeighbourDoesNotStopTheConnection"},
	{"a channel that runs out of credit stops its whole connection", "TestBrokerStopsReadingWhenAChannelHasNoCredit"},
	{"a refused message closes its channel", "TestForbiddenDestinationAmongOthers"},
	{"a message can make the broker close the connection", "TestFaultInternalErrorAfterRouting"},
	{"confirmed persistent messages survive a restart", "TestFaultBrokerKilled"},

	{"a consumer gets messages in their order, up to its prefetch", "TestBrokerDeliversInOrderWithinThePrefetch"},
	{"tags count from 1, and the flag multiple covers all earlier ones", "TestBrokerAcknowledgesAllEarlierTags"},
	{"consumers with room get messages round robin", "TestBrokerDeliversRoundRobinAndCountsConsumers"},
	{"a passive declaration returns the number of consumers", "TestBrokerDeliversRoundRobinAndCountsConsumers"},
	{"a cancelled consumer keeps its messages, and can settle them", "TestBrokerLeavesMessagesWithACancelledConsumer"},
	{"the oldest consumer is the single active one until it cancels", "TestBrokerActivatesTheNextConsumerAtACancel"},
	{"a nack and a closed channel requeue to the front", "TestBrokerRequeuesToTheFrontAndCountsDeliveries"},
	{"a quorum queue counts a closed channel, and before 4.3 a nack", "TestBrokerRequeuesToTheFrontAndCountsDeliveries"},
	{"from 4.3 on, even a nack deletes a dead letter that is past the limit", "TestBrokerDeletesADeadLetterPastTheLimitAtANack"},
	{"the broker takes messages back by a cancel, or by closing their channel", "TestFaultConsumerTimeoutOfTheBroker"},
	{"a subscription to a quorum queue that is being deleted closes the connection", "TestFaultSlowDeletionInterruptsNoNeighbour"},
	{"a lost connection requeues its messages", "TestConsumerLosesItsConnection"},
	{"channel.flow is answered after earlier acknowledgements", "TestConsumerStopsAfterItsAcknowledgements"},
}

func TestEachAssumptionHasATestOnARealBroker(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("../integration/*/*_test.go")
	require.NoError(t, err)
	declaration := regexp.MustCompile(`\nfunc (Test\w+)\(`)
	exists := map[string]bool{}
	for _, file := range files {
		source, err := os.ReadFile(file)
		require.NoError(t, err)
		for _, match := range declaration.FindAllSubmatch(source, -1) {
			exists[string(match[1])] = true
		}
	}
	for _, a := range assumptions {
		assert.True(t, exists[a.test], "%s is missing; it showed that %s", a.test, a.behaviour)
	}
}
