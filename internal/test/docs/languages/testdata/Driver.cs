// Calls the page's C# code. runner_test.go describes input and output.
using System;
using System.Collections.Generic;
using System.Globalization;
using System.IO;
using System.Text;
using System.Threading;
using System.Threading.Tasks;
using RabbitMQ.Client;

// Mono cannot build RabbitMQ.Client 7. These types stand in for the members that the page uses.
namespace RabbitMQ.Client {
    class BasicProperties {
        public bool Persistent { get; set; }
        public string MessageId { get; set; }
        public IDictionary<string, object> Headers { get; set; }
    }

    interface IChannel {
        Task BasicPublishAsync(string exchange, string routingKey, bool mandatory, BasicProperties basicProperties,
            ReadOnlyMemory<byte> body, CancellationToken cancellationToken = default(CancellationToken));
    }
}

class FakeChannel : IChannel {
    public readonly List<string> Sent = new List<string>();

    public async Task BasicPublishAsync(string exchange, string key, bool mandatory, BasicProperties properties,
        ReadOnlyMemory<byte> body, CancellationToken cancellationToken) {
        Sent.AddRange(new[] { exchange, key, properties.Persistent ? "2" : "1", properties.MessageId,
            properties.Headers["ladder-not-before"].ToString(), Encoding.UTF8.GetString(body.ToArray()) });
        await Task.Yield();
        if (key.EndsWith(".refused", StringComparison.Ordinal)) throw new IOException("nack");
    }
}

static class Driver {
    static void Main() {
        CultureInfo.CurrentCulture = new CultureInfo("ar-EG");
        var input = new StreamReader(Console.OpenStandardInput());
        var output = new StreamWriter(Console.OpenStandardOutput()) { AutoFlush = true };
        for (string line; (line = input.ReadLine()) != null;) {
            var fields = line.Split('\t');
            var publish = Type.GetType($"Shape{fields[0]}.Ladder").GetMethod("PublishDelayedAsync");
            var delay = TimeSpan.FromTicks(long.Parse(fields[1], CultureInfo.InvariantCulture));
            var channel = new FakeChannel();
            var outcome = "ok";
            try {
                ((Task)publish.Invoke(null, new object[] { channel, fields[2], delay, Encoding.UTF8.GetBytes("hello") })).GetAwaiter().GetResult();
            } catch (Exception e) {
                outcome = e.Message.Replace('\n', ' ');
            }
            channel.Sent.Insert(0, outcome);
            output.WriteLine(string.Join("\t", channel.Sent));
        }
    }
}
