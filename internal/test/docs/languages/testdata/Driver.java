// Calls the page's Java code. runner_test.go describes input and output.
import static java.nio.charset.StandardCharsets.UTF_8;

import com.rabbitmq.client.*;
import java.io.*;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.time.Duration;
import java.util.*;

class Driver {
    static Channel fakeChannel(List<String> sent) {
        return (Channel) Proxy.newProxyInstance(Channel.class.getClassLoader(), new Class<?>[] {Channel.class}, (proxy, method, args) -> {
            if (method.getName().equals("basicPublish")) {
                var properties = (AMQP.BasicProperties) args[2];
                sent.addAll(List.of((String) args[0], (String) args[1], "" + properties.getDeliveryMode(),
                    Objects.toString(properties.getMessageId(), ""), "" + properties.getHeaders().get("ladder-not-before"),
                    new String((byte[]) args[3], UTF_8)));
            } else if (method.getName().equals("waitForConfirmsOrDie") && sent.get(1).endsWith(".refused")) {
                throw new IOException("nacks received");
            }
            return null;
        });
    }

    public static void main(String[] args) throws Exception {
        Locale.setDefault(Locale.forLanguageTag("ar-EG-u-nu-arab")); // its digits are not ASCII
        var in = new BufferedReader(new InputStreamReader(System.in, UTF_8));
        var out = new PrintStream(System.out, true, UTF_8);
        for (String line; (line = in.readLine()) != null; ) {
            var fields = line.split("\t");
            var publish = Class.forName("shape" + fields[0] + ".Ladder")
                .getDeclaredMethod("publishDelayed", Channel.class, String.class, Duration.class, byte[].class);
            publish.setAccessible(true);
            var sent = new ArrayList<String>();
            var outcome = "ok";
            var channel = fakeChannel(sent);
            Connection connection = null;
            if (args.length > 0) {
                var factory = new ConnectionFactory();
                factory.setUri(args[0]);
                connection = factory.newConnection();
                channel = connection.createChannel();
                channel.confirmSelect();
            }
            try {
                publish.invoke(null, channel, fields[2], Duration.ofNanos(Long.parseLong(fields[1])), "hello".getBytes(UTF_8));
            } catch (InvocationTargetException e) {
                outcome = e.getCause().toString();
            }
            sent.add(0, outcome);
            out.println(String.join("\t", sent));
            if (connection != null) connection.abort();
        }
    }
}
